"""`chunkctl ui` in headless Chromium, and the alerts and dashboard in a live Prometheus, on one local cluster.

Screenshots are saved in .build/screenshots.
"""
