import ChunkCore

/// The reason why the agent could not do something.
package struct AgentError: Error, Sendable, Equatable, CustomStringConvertible {
    /// A closed set. The raw value is a metric label.
    package enum Code: String, Sendable, CaseIterable {
        /// No connection to chunkgate.
        case gateAway = "gate_away"
        /// chunkgate did not answer in time.
        case gateTimeout = "gate_timeout"
        /// chunkgate refused; `errno` says why.
        case gateRefused = "gate_refused"
        /// chunkgate gave an answer that does not fit the request.
        case gateProtocol = "gate_protocol"
        /// Another agent holds the connection, or the gate refuses this one.
        case gateTaken = "gate_taken"
        /// The image or one of its parts is not valid.
        case image
        /// An image that chunkd did not build: a runtime unpacks it.
        case ordinaryImage = "ordinary_image"
        case notFound = "not_found"
        case conflict
        /// An image that is to be removed is mounted or belongs to a container.
        case inUse = "in_use"
        /// Chunks could not be fetched.
        case incomplete
        case state
        /// This node cannot take part in the cluster.
        case cluster
        case stopping
    }

    package let code: Code
    /// The problem and its place, with the expected and the found value.
    package let message: String
    /// The gate's errno; 0 when there is none.
    package let errno: Int32

    package init(_ code: Code, _ message: String, errno: Int32 = 0) {
        self.code = code
        self.message = message
        self.errno = errno
    }

    /// The gate's reason, if it is one that chunkd tells apart.
    package var refusal: GateProtocol.Refusal? { GateProtocol.Refusal(rawValue: UInt32(clamping: errno)) }

    package var description: String { message }
}
