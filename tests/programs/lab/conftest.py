"""Makes the fixtures of a lab available."""

from servers.lab_fixtures import bench, log_file, site

__all__ = ["bench", "log_file", "site"]
