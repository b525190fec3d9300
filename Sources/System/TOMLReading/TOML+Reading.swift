internal import ChunkCore
package import NodePlan
internal import TOMLKit

extension TOML {
    /// Parses containerd's configuration or a dump of it. TOMLKit never frees a document, so a long-running process must
    /// parse a text only when it has changed. Errors quote nothing, because the text may hold passwords.
    package init(parsing text: String) throws(InstallError) {
        guard text.utf8.count <= ContainerdConfig.maxBytes else {
            throw InstallError("a configuration of more than \(ContainerdConfig.maxBytes) bytes")
        }
        let syntax: TOMLSyntax
        do { syntax = try TOMLSyntax(Array(text.utf8)) } catch { throw InstallError(error.description) }
        do { self.init(try TOMLTable(string: syntax.text)) } catch {
            throw InstallError("line \((error as? TOMLParseError)?.source.begin.line ?? 0): malformed TOML")
        }
    }

    private init(_ value: any TOMLValueConvertible) {
        if let table = value.table {
            self = .table(table.keys.reduce(into: [:]) { $0[$1] = table[$1].map { TOML($0) } })
        } else if let array = value.array {
            self = .array((0..<array.count).compactMap { value[$0].map { TOML($0) } })
        } else if let text = value.string {
            self = .string(text)
        } else {
            let scalar = value.bool.map { "\($0)" } ?? value.int.map { "\($0)" } ?? value.double.map { "\($0)" }
            self = .literal(scalar ?? value.debugDescription)
        }
    }
}
