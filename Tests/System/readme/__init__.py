"""The examples of the documents, as they are typed."""
