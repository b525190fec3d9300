"""Holders keep images and models while the nodes that use them come and go."""
