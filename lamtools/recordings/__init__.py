"""The scene, sources and probes of imported videos."""
