"""Leave out the control server and the dashboard, unless the program imports them itself."""

excludedimports = ("meshnode.control.server",)
