/// The reason why a layer cannot be read, or cannot be part of an image.
///
/// Value type, safe to use from any thread.
package struct LayerError: Error, Equatable, Sendable, CustomStringConvertible {
    /// The closed set of causes; the raw value is fit for a metric label.
    package enum Code: String, Sendable, CaseIterable {
        /// The bytes are not a tar archive, or it ends too early.
        case invalidArchive = "invalid_archive"
        /// An entry that containerd refuses as well.
        case unsupported
        case limitExceeded = "limit_exceeded"
        /// An entry that contradicts others: a file in place of a parent directory, or a link without a target.
        case conflict
    }

    package let code: Code
    /// The message: what was expected and found.
    package let message: String

    package init(_ code: Code, _ message: String) {
        self.code = code
        self.message = message
    }

    package var description: String { "layer: \(message)" }

    /// A name from an archive, made safe for a message.
    static func quote(_ name: [UInt8]) -> String {
        let shown = name.suffix(120).map { (0x20...0x7E).contains($0) ? $0 : UInt8(ascii: "?") }
        return "'" + (name.count > 120 ? "…" : "") + String(decoding: shown, as: UTF8.self) + "'"
    }
}
