import OCISpec
import TestSupport
import Testing

@Suite struct GlobTests {
    @Test func patternsMatchAsInPython() throws {
        let paths = ["a", "b", "é", "-", "]", "!", "[", "aa", "a/é", "[a", "aéa]"]
        let script = """
            import fnmatch, itertools, sys
            patterns = ["".join(p) for n in range(1, 5) for p in itertools.product("aé*?[]!-", repeat=n)]
            patterns += ["[a-é]", "[!a-b]", "[é-a]", "[!é-a]", "[a-b-é]", "[]-a]", "[--a]", "*a*é*]", "[a-]*"]
            for pattern in patterns:
                print(pattern, *(path for path in sys.argv[1:] if fnmatch.fnmatchcase(path, pattern)))
            """
        let lines = try ProcessFixture.run(["python3", "-Xutf8", "-Wignore", "-c", script] + paths).split(
            separator: "\n")
        #expect(lines.count == 4689)
        for line in lines {
            let words = line.split(separator: " ").map(String.init)
            let selection = try FileSelection(include: [words[0]])
            #expect(paths.filter(selection.matches) == Array(words.dropFirst()), "\(words[0])")
        }
    }
}
