"""Generated histories of the Hub's clients, run with and without chunkd. The command is ../histories."""
