/// A decoded request of the control API, ready to be performed. It uses neither the HTTP library nor I/O.
package struct ControlCall: Sendable {
    package typealias Progress = @Sendable (ProgressReport) -> Void

    /// Limit of a request body in bytes.
    package static let maxBodyBytes = 64 << 10

    /// A bounded name, for logs and metric labels.
    package let name: String
    /// Whether the answer is NDJSON with progress, without a deadline.
    let isStreamed: Bool
    private let ask: ControlRoute.Ask

    /// Finds the call for a method, path and body; throws `invalidRequest` or `notFound` when there is none.
    package init(method: String, path: String, body: [UInt8]) throws(ControlError) {
        guard let route = ControlRoute.all.first(where: { $0.method == method && $0.path == path }) else {
            throw ControlError(
                .notFound, "no route \(method.prefix(16)) \(path.prefix(64))",
                hint: "this chunkd serves \(ControlJSON.version); is chunkctl a different version?")
        }
        name = route.name
        isStreamed = route.isStreamed
        ask = try route.prepare(body)
    }

    private struct Version: Decodable { let apiVersion: String? }

    /// Decodes a request, which may leave `apiVersion` out.
    static func decode<Request: Decodable>(_ body: [UInt8]) throws(ControlError) -> Request {
        let version: Version = try ControlJSON.decode(from: body, what: "request")
        if let version = version.apiVersion, version != ControlJSON.version {
            throw ControlError(
                .invalidRequest, "apiVersion: expected \(ControlJSON.version), found \(version.prefix(32))")
        }
        return try ControlJSON.decode(from: body, what: "request")
    }

    /// Calls the service. Returns the body of the answer, or its last line when it is streamed.
    func perform(on service: any ControlService, progress: @escaping Progress) async throws(ControlError) -> [UInt8] {
        do { return try await ask(service, progress) } catch let error as ControlError {
            throw error
        } catch is CancellationError {
            throw ControlError(.deadline, "\(name) was cancelled")
        } catch {
            throw ControlError(.internal, "\(name): \(error)")
        }
    }
}
