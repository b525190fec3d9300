/// A value that documents have as its text, such as a digest.
package protocol TextCodable: Codable, LosslessStringConvertible {
    /// The name of such values in errors: "not a NAME".
    static var kind: String { get }
}

extension TextCodable {
    package init(from decoder: any Decoder) throws {
        let container = try decoder.singleValueContainer()
        let text = try container.decode(String.self)
        guard let value = Self(text) else {
            throw DecodingError.dataCorruptedError(
                in: container, debugDescription: "not a \(Self.kind): \(text.prefix(80))")
        }
        self = value
    }

    package func encode(to encoder: any Encoder) throws {
        var container = encoder.singleValueContainer()
        try container.encode(description)
    }
}
