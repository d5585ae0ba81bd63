"""Drivers for virtualization platforms. They keep no state: the managers place, record and recover volumes.

They need only the standard library of Python 3.9, as in Enterprise Linux 9.
"""


class Error(Exception):
    """A failure with a message for the administrator. Each driver turns it into its platform's kind of error."""
