"""Managed block storage for oVirt (docs/ovirt.md)."""
