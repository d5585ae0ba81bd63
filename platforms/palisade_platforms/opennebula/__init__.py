"""The datastore and transfer drivers for OpenNebula (docs/opennebula.md). Both run on the front-end."""
