# The input of the static image's program. Task has its own shell.
version: "3"
silent: true
tasks:
  default:
    vars:
      STATE: {sh: echo READY}
    cmds: ["echo {{.STATE | lower}}"]
