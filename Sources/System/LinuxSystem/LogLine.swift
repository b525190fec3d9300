import Glibc

/// The format of log lines, which all programs share (docs/operate/monitoring.md, "Logs").
package enum LogLineFormat: Sendable {
    /// `2026-01-02T03:04:05.678Z info chunkd: message key=value`, for people.
    case text
    /// One JSON object per line, for machines.
    case json

    /// Text where `descriptor` is a terminal, JSON otherwise.
    package static func fitting(_ descriptor: Int32) -> LogLineFormat { isatty(descriptor) == 1 ? .text : .json }
}

/// The content of one log line.
package struct LogLine {
    /// Nanoseconds since 1970, UTC.
    private let unixNanoseconds: Int64
    private let level: String
    private let logger: String
    private let message: String
    private let metadata: [(key: String, value: String)]

    /// `level` is one of swift-log's words, `logger` the program; `metadata` in the order of the output.
    package init(
        unixNanoseconds: Int64, level: String, logger: String, message: String,
        metadata: [(key: String, value: String)]
    ) {
        self.unixNanoseconds = unixNanoseconds
        self.level = level
        self.logger = logger
        self.message = message
        self.metadata = metadata
    }

    package func formatted(_ format: LogLineFormat) -> String {
        switch format {
        case .text: text
        case .json: json
        }
    }

    private var text: String {
        var out = "\(timestamp) \(level) \(Self.clean(logger)): \(Self.clean(message))"
        for (key, value) in metadata { out += " \(Self.clean(key))=\(Self.quoted(value))" }
        return out
    }

    private var json: String {
        var out = "{\"time\":\"\(timestamp)\",\"level\":\"\(level)\",\"logger\":\(Self.jsonString(logger))"
        out += ",\"message\":\(Self.jsonString(message))"
        for (key, value) in metadata {
            // Our own keys must stay unique in the object.
            let name = ["time", "level", "logger", "message"].contains(key) ? "meta." + key : key
            out += ",\(Self.jsonString(name)):\(Self.jsonString(value))"
        }
        return out + "}"
    }

    /// RFC 3339 in UTC with milliseconds.
    var timestamp: String { UTCTime.text(unixNanoseconds: unixNanoseconds) }

    /// Returns the text with control characters escaped, since foreign text must not begin a new line or move a
    /// terminal's cursor.
    static func clean(_ text: String) -> String {
        guard text.unicodeScalars.contains(where: \.controlsTerminal) else { return text }
        var out = ""
        for scalar in text.unicodeScalars {
            if scalar.controlsTerminal {
                out += "\\u{\(String(scalar.value, radix: 16))}"
            } else {
                out.unicodeScalars.append(scalar)
            }
        }
        return out
    }

    private static func quoted(_ value: String) -> String {
        let cleaned = clean(value)
        guard cleaned.isEmpty || cleaned.contains(where: { $0 == " " || $0 == "\"" || $0 == "=" }) else {
            return cleaned
        }
        return "\"" + cleaned.map { $0 == "\"" || $0 == "\\" ? "\\\($0)" : String($0) }.joined() + "\""
    }

    /// RFC 8259 section 7.
    static func jsonString(_ text: String) -> String {
        var out = "\""
        for scalar in text.unicodeScalars {
            switch scalar {
            case "\"": out += "\\\""
            case "\\": out += "\\\\"
            case "\n": out += "\\n"
            case "\t": out += "\\t"
            case "\r": out += "\\r"
            default: out.unicodeScalars.append(scalar)
            }
        }
        return TerminalText.escaped(out) + "\""
    }
}
