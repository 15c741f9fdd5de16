"""The nodes, scenario and output of `meshnode demo`."""
