"""Finding and opening what is on disk."""
