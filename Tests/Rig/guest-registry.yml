# docker-registry in a guest that has no Python package: the container of Tests/Packaging/try, or an emulated kernel.
version: 0.1
log: {level: warn, accesslog: {disabled: true}}
storage: {filesystem: {rootdirectory: /t/registry}}
http: {addr: "127.0.0.1:5000", secret: try}
