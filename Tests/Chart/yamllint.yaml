extends: default
rules:
  line-length: disable
  document-start: disable
  braces: {max-spaces-inside: 1}
  brackets: {max-spaces-inside: 1}
  comments: {min-spaces-from-content: 1}
  comments-indentation: disable
  indentation: {indent-sequences: whatever}
