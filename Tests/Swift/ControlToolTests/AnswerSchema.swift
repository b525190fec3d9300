import Foundation
import TestSupport

/// Any JSON value.
enum JSONValue: Decodable, Equatable {
    case null
    case flag(Bool)
    case number(Double)
    case text(String)
    case list([JSONValue])
    case object([String: JSONValue])

    init(from decoder: any Decoder) throws {
        let container = try decoder.singleValueContainer()
        if container.decodeNil() {
            self = .null
        } else if let flag = try? container.decode(Bool.self) {
            // A value that is not of one kind is of another: here and below.
            self = .flag(flag)
        } else if let number = try? container.decode(Double.self) {
            self = .number(number)
        } else if let text = try? container.decode(String.self) {
            self = .text(text)
        } else if let list = try? container.decode([JSONValue].self) {
            self = .list(list)
        } else {
            self = .object(try container.decode([String: JSONValue].self))
        }
    }

    init(_ text: some StringProtocol) throws { self = try JSONDecoder().decode(JSONValue.self, from: Data(text.utf8)) }

    subscript(key: String) -> JSONValue? {
        guard case .object(let fields) = self else { return nil }
        return fields[key]
    }

    var type: String {
        switch self {
        case .null: "null"
        case .flag: "boolean"
        case .number(let number): number.rounded() == number ? "integer" : "number"
        case .text: "string"
        case .list: "array"
        case .object: "object"
        }
    }

    var strings: [String] {
        switch self {
        case .text(let text): [text]
        case .list(let list): list.flatMap(\.strings)
        default: []
        }
    }
}

/// docs/reference/control-api.json, with as much of JSON Schema as it uses. Stricter in one thing: a field that it does not
/// name is a problem.
struct AnswerSchema {
    let definitions: [String: JSONValue]

    static func read() throws -> AnswerSchema { try parsed.get() }

    /// Parsing throws thousands of errors, and Swift Testing takes a backtrace of each.
    private static let parsed = Result { () throws -> AnswerSchema in
        let document = try JSONValue(
            String(contentsOfFile: Checkout.path("docs/reference/control-api.json"), encoding: .utf8))
        guard case .object(let definitions) = document["$defs"] else { return AnswerSchema(definitions: [:]) }
        return AnswerSchema(definitions: definitions)
    }

    /// The parts that do not fit the schema, each with its place; empty when all fit.
    func problems(of value: JSONValue, as name: String) -> [String] {
        guard let definition = definitions[name] else { return ["no definition \(name)"] }
        return problems(of: value, as: definition, at: name)
    }

    private func problems(of value: JSONValue, as schema: JSONValue, at place: String) -> [String] {
        guard case .object(let keywords) = schema else { return ["\(place): not a schema"] }
        return keywords.sorted { $0.key < $1.key }.flatMap { keyword, rule -> [String] in
            switch (keyword, value) {
            case ("description", _),
                ("additionalProperties", _) where keywords["properties"] != nil:
                return []
            case ("$ref", _):
                let name = rule.strings.first?.split(separator: "/").last.map(String.init) ?? ""
                return definitions[name].map { problems(of: value, as: $0, at: place) } ?? ["\(place): no \(name)"]
            case ("type", _):
                let found = value.type
                let fits = rule.strings.contains(found) || (found == "integer" && rule.strings.contains("number"))
                return fits ? [] : ["\(place): expected \(rule.strings), found \(value)"]
            case ("const", _): return value == rule ? [] : ["\(place): expected \(rule), found \(value)"]
            case ("enum", .text(let text)): return rule.strings.contains(text) ? [] : ["\(place): \(text) is not named"]
            case ("minimum", .number(let number)):
                guard case .number(let least) = rule, number >= least else {
                    return ["\(place): \(number) is too small"]
                }
                return []
            case ("pattern", .text(let text)):
                let isMatch = text.range(of: rule.strings.first ?? "", options: .regularExpression) != nil
                return isMatch ? [] : ["\(place): \(text) does not match \(rule.strings)"]
            case ("items", .list(let list)):
                return list.enumerated().flatMap { problems(of: $1, as: rule, at: "\(place)[\($0)]") }
            case ("required", .object(let fields)):
                return rule.strings.filter { fields[$0] == nil }.map { "\(place).\($0) is missing" }
            case ("properties", .object(let fields)):
                return fields.flatMap { name, field in
                    rule[name].map { problems(of: field, as: $0, at: "\(place).\(name)") }
                        ?? ["\(place).\(name) is not in the schema"]
                }
            case ("additionalProperties", .object(let fields)):
                return fields.flatMap { problems(of: $1, as: rule, at: "\(place).\($0)") }
            case ("enum", _), ("minimum", _), ("pattern", _), ("items", _), ("required", _), ("properties", _),
                ("additionalProperties", _):
                // Of another type: `type` says so.
                return []
            default: return ["\(place): keyword \(keyword) is not known here"]
            }
        }
    }
}
