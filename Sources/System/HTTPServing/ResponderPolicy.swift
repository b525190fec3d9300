import NIOCore

/// Everything in which the servers of responders differ, apart from their responses.
package struct ResponderPolicy: Sendable {
    /// What happens to a request whose body exceeds the limit.
    package enum OversizedBody: Sendable {
        /// The connection is closed without a response.
        case disconnect
        /// This is sent at once, and the connection is closed.
        case refuse(ServerResponse)
        /// The responder gets the request without its body.
        case discard
    }

    package var maxConnections: Int
    package let maxBodyBytes: Int
    package var flow: RequestFlowLimits
    package var oversizedBody: OversizedBody = .disconnect
    /// Bytes that the kernel keeps for a client of a TCP port; nil for its default.
    package var sendBuffer: Int?
    /// Added to every response.
    package var headers: [(name: String, value: String)] = []
    /// Whether a connection may carry more than one request.
    package var keepsAlive: Bool = true
    /// Whether the responder's task is cancelled when its client disconnects.
    package var cancelsAbandonedRequests: Bool = true

    /// `RequestFlowLimits` describes the timeouts.
    package init(maxConnections: Int, maxBodyBytes: Int = 0, idle: TimeAmount, stall: TimeAmount) {
        self.maxConnections = maxConnections
        self.maxBodyBytes = maxBodyBytes
        flow = RequestFlowLimits(idle: idle, stall: stall)
        flow.takesBodies = maxBodyBytes > 0
    }
}
