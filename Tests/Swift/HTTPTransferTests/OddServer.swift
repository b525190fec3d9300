import TestSupport

/// A server that answers by path, correctly or not, one thread per connection. It prints "CONNECT" for each connection
/// that was used and one line for each request.
enum OddServer {
    static func start(unixSocket: String? = nil) throws -> PythonServer {
        try PythonServer.start(module: "odd_server", arguments: unixSocket.map { [$0] } ?? [])
    }
}
