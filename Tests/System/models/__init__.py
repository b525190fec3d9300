"""Models on three real nodes, with a local registry and a local stand-in of the Hub.

The first run downloads a small model and its clients: see `prepare`.
"""
