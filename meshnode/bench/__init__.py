"""`meshnode bench`: measures the node, the machine's raw limits (ceilings), and the ratios between them.

`plan` sizes the scenarios, `runner` runs them, and `results` defines their output.
"""
