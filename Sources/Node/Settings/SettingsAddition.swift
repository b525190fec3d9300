import ChunkCore

/// Adds settings to a configuration file by appending lines, so that every byte of the administrator's text stays. Pure.
package enum SettingsAddition {
    /// Limit of a configuration file, in bytes.
    package static let maxFileBytes: Int = YAMLDocument.maxBytes

    /// The content of `file` with `values`, whose keys are in `section`. A key that has its value already is skipped.
    /// - Throws: `contradiction` when the file has another value for a key, or a form that cannot be appended to.
    package static func adding(
        _ values: [(key: String, value: String)], section: String, to bytes: [UInt8], file: String
    ) throws(SettingsError) -> [UInt8] {
        let before: YAMLDocument = try document(bytes, file)
        var missing: [(key: String, value: String)] = []
        for (key, value) in values {
            let full: String = section + "." + key
            guard let present = before.values[full] else {
                missing.append((key, value))
                continue
            }
            guard present == [value] else {
                throw SettingsError(
                    .contradiction, key: full, origin: before.origin(of: full),
                    "is already set; remove it, or set it to \(quoted(value))")
            }
        }
        if missing.isEmpty { return bytes }
        let end: String = bytes.contains(13) ? "\r\n" : "\n"
        let start: String = bytes.isEmpty ? "" : bytes.last == 10 ? end : end + end
        let lines: [String] = missing.map { "\($0.key): \(quoted($0.value))" }
        var expected: [String: [String]] = before.values
        for (key, value) in missing { expected[section + "." + key] = [value] }
        // A section cannot occur twice. If the file has it already, dotted keys add to it.
        for form in [[section + ":"] + lines.map { "  " + $0 }, lines.map { section + "." + $0 }] {
            let result: [UInt8] = bytes + (start + form.joined(separator: end) + end).utf8
            if (try? document(result, file))?.values == expected { return result }
        }
        throw SettingsError(
            .contradiction, origin: file,
            "cannot append to this form of YAML; add these keys to the section \(section) and run the command again: "
                + lines.joined(separator: ", "))
    }

    private static func document(_ bytes: [UInt8], _ file: String) throws(SettingsError) -> YAMLDocument {
        let text: String
        do { text = try TextFile(bytes).text } catch { throw SettingsError(.unreadable, origin: file, "\(error)") }
        return try YAMLDocument(text, file: file)
    }

    private static func quoted(_ value: String) -> String { "'" + value.replacing("'", with: "''") + "'" }
}
