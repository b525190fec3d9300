/// A value with `apiVersion` beside its own fields, as in every body of the control API and every JSON document of
/// chunkctl. Within a version fields are only added, and a reader ignores fields that it does not know.
package struct Versioned<Value: Encodable>: Encodable {
    private let value: Value
    private let more: [String: String]

    /// `more` are further text fields.
    package init(_ value: Value, more: [String: String] = [:]) {
        self.value = value
        self.more = more
    }

    package func encode(to encoder: any Encoder) throws {
        try value.encode(to: encoder)
        var container = encoder.container(keyedBy: FieldName.self)
        try container.encode(ControlJSON.version, forKey: FieldName("apiVersion"))
        for (name, text) in more { try container.encode(text, forKey: FieldName(name)) }
    }
}

private struct FieldName: CodingKey {
    let stringValue: String
    var intValue: Int? { nil }

    init(_ name: String) { stringValue = name }
    init?(stringValue: String) { self.init(stringValue) }
    init?(intValue: Int) { nil }
}
