extension ControlError.Code {
    /// The meaning of the code, for docs/reference/api.md.
    package var summary: String {
        switch self {
        case .invalidRequest: "This version does not understand the request."
        case .forbidden: "The client is neither root nor chunkd's user or group."
        case .notFound: "No such image, tag or route."
        case .conflict: "The state of the image does not allow the call."
        case .tooLarge: "The request body exceeds 64 KiB."
        case .busy: "Too many concurrent requests."
        case .unsupported: "chunkd cannot mount this image, or cannot mount it on this node."
        case .integrity: "Data does not match its digest."
        case .unauthorized: "The registry rejected the credentials."
        case .unreachable: "The registry is unreachable."
        case .gateAway: "chunkgate is unavailable."
        case .noSpace: "The cache is full and nothing can be evicted."
        case .deadline: "The call timed out."
        case .agentAway: "Reported by chunkctl only: chunkd is unreachable."
        case .internal: "A defect, or an error without a code of its own. See the log."
        }
    }
}
