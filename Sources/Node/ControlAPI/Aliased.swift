/// A JSON document that had other field names in an earlier release. `Versioned` writes them beside today's.
package protocol HasAliases {
    /// Fields to add. One with the name of an existing field replaces it, which is how nested objects get aliases.
    var aliases: [String: any Encodable] { get }
}

/// An object with additional fields.
package struct Aliased: Encodable {
    private let value: any Encodable
    private let aliases: [String: any Encodable]

    package init(_ value: any Encodable, _ aliases: [String: any Encodable]) {
        self.value = value
        self.aliases = aliases
    }

    package func encode(to encoder: any Encoder) throws {
        try value.encode(to: encoder)
        var container: KeyedEncodingContainer<FieldName> = encoder.container(keyedBy: FieldName.self)
        for (name, field) in aliases { try container.encode(field, forKey: FieldName(name)) }
    }
}

struct FieldName: CodingKey {
    let stringValue: String
    var intValue: Int? { nil }

    init(_ name: String) { stringValue = name }
    init?(stringValue: String) { self.init(stringValue) }
    init?(intValue: Int) { nil }
}
