"""Pulls through the CRI of a real containerd while the agent is frozen, displaced or gone."""
