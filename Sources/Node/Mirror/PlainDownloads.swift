import AgentTelemetry
import HTTPServing
import NIOCore
import Telemetry

/// Counts what a listener serves as bytes that its clients would have downloaded without chunkd.
package struct PlainDownloads: HTTPResponder {
    /// A stream counts as the client takes it, since containerd abandons responses to open ranges.
    private struct Body: StreamedBody {
        let base: any StreamedBody
        let counter: Counter

        func next() async -> ByteBuffer? {
            let bytes = await base.next()
            counter.increment(by: UInt64(bytes?.readableBytes ?? 0))
            return bytes
        }
    }

    private let base: any HTTPResponder
    private let counter: Counter

    package init(of base: any HTTPResponder, _ metrics: AgentMetrics) {
        self.base = base
        counter = metrics.plainPullBytes
    }

    package func respond(to call: ServerRequest) async -> ServerResponse {
        var response = await base.respond(to: call)
        // `chunkctl layers fetch` gets layers that have counted when they were pulled.
        guard call.method != "HEAD", response.status < 300, call.field("user-agent")?.hasPrefix("chunkctl") != true
        else { return response }
        if case .stream(let body, let length) = response.body {
            response.body = .stream(Body(base: body, counter: counter), length: length)
        } else {
            counter.increment(by: response.body.length ?? 0)
        }
        return response
    }
}
