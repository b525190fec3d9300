"""Generated histories of the Hub's clients, run with and without chunkd."""
