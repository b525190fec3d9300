"""Local stand-ins for outside services. Swift tests run most of them as programs."""
