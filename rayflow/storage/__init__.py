"""Bytes on a disk or in a bucket: paths, atomic files, artifacts and locks."""
