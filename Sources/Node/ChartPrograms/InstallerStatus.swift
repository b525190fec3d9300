/// What the container `gate` says about the node: docs/internals/formats/node.md, "The pod".
package struct InstallerStatus: Equatable, Sendable {
    package enum State: String, CaseIterable, Sendable { case done, waiting, retrying, incomplete, failed, leaving }

    static let maxLineBytes: Int = 1024

    package let state: State
    /// Names no image or pod, so anyone may see it.
    package let reason: String
    /// The reason, with details that stay on the node.
    package let message: String
    package let toleratedErrors: UInt64

    /// `text` is nil until the installer's first run has ended.
    package init(_ text: String?) {
        let lines =
            (text ?? "").utf8.split(separator: UInt8(ascii: "\n"), maxSplits: 4, omittingEmptySubsequences: false)
            .map { String(printable: $0.prefix(Self.maxLineBytes)) } + ["", "", ""]
        state = State(rawValue: lines[0]) ?? .waiting
        reason = lines[1].isEmpty && state != .done ? "the installation has not finished" : lines[1]
        message = lines[2].isEmpty ? reason : "\(reason): \(lines[2])"
        toleratedErrors = UInt64(lines[3]) ?? 0
    }
}

extension String {
    /// Keeps only printable ASCII.
    init(printable bytes: some Sequence<UInt8>) {
        self.init(decoding: bytes.filter { (32...126).contains($0) }, as: UTF8.self)
    }
}
