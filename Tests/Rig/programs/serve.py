"""The PyTorch image's program: imports what a model server needs, and runs one inference with random weights."""

import importlib

# The packages exist only in the image.
torch, transformers = map(importlib.import_module, ("torch", "transformers"))

transformers.BertModel(transformers.BertConfig(num_hidden_layers=1))(torch.ones(1, 8, dtype=torch.long))
print("ready", flush=True)
