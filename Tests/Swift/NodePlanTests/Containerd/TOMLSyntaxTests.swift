import NodePlan
import TOMLReading
import Testing

@Suite struct TOMLSyntaxTests {
    /// toml++ aborts on several of these.
    @Test(arguments: [
        "[\n", "[ .a]", "[[\n", "[[[a]]]", "[#]", "b = [}", "b = 1979-05-27T", "b = 07:32:", "é = 1", "b = 'c\n",
    ])
    func aTypoIsAnErrorThatNamesItsLine(_ line: String) {
        #expect(throws: InstallError("line 2: malformed TOML")) { try TOML(parsing: "a = 1\n" + line) }
    }

    @Test(arguments: [
        "[[ a.'b' ]]", "[ \"a:é\" . 2-b ] # [é", "a = [\n  [],\n  [-1, +2, 0.5, 1e-3, 0x1F], # }\n]",
        "a = {1-b = true}",
        "a = \"\"\"\n[\n\\\"\"\"\"\"\"", "a = '''\n}é\\'''", "a = \"\\\"[\"\r\nb = ''",
    ])
    func validSyntaxIsAccepted(_ text: String) throws {
        guard case .table(let table) = try TOML(parsing: "\u{FEFF}z = 1\n" + text + "\n") else {
            throw InstallError("not a table")
        }
        #expect(table.count > 1)
    }
}
