"""How nodes share layers, through the CRI of real containerds and with the chart's settings."""
