"""One reader for each source: from its files to recordings."""
