import OCISpec
import Testing

@Suite struct RepositoryPatternTests {
    @Test func aNameIsMatchedWholeAndABeginningByItsStar() throws {
        let one = try #require(RepositoryPattern("r.example:5000/team/app"))
        #expect(one.matches("r.example:5000/team/app"))
        #expect(!one.matches("r.example:5000/team/app2") && !one.matches("r.example:5000/team/app/more"))
        let all = try #require(RepositoryPattern("r.example:5000/team/*"))
        #expect(all.matches("r.example:5000/team/app") && !all.matches("r.example:5000/teams/app"))
        #expect(RepositoryPattern("*")?.matches("r.example/a") == true)
    }

    @Test func dockerHubIsTheSameUnderAllItsNames() throws {
        let nginx = try #require(RepositoryPattern("docker.io/library/nginx"))
        for host in ["docker.io", "index.docker.io", "registry-1.docker.io"] {
            #expect(nginx.matches(host + "/library/nginx"), "\(host)")
        }
        #expect(!nginx.matches("index.docker.io.example/library/nginx"))
    }

    @Test(arguments: [
        "*", "r*", "r.*", "r.example*", "r.example:*", "r.example:5*", "r.example/*", "r.example/a*", "r.example/a-*",
        "r.example/a/b_*", "localhost/a", "10.0.0.1:5000/a", "[::1]:5000/a/*", "docker.io/team/*", "docker.io/ngin*",
    ])
    func whatCanMatchIsTaken(pattern: String) { #expect(RepositoryPattern(pattern) != nil) }

    @Test(
        arguments: [
            ("r.example/App", "r.example/app"), ("R.example/app", "r.example/app"),
            ("https://r.example/app", "r.example/app"), ("r.example:5000/app:1", "r.example:5000/app"),
            ("r.example/app@sha256:" + String(repeating: "0", count: 64), "r.example/app"),
            ("r.example/app/", "r.example/app, and r.example/app/* for those below it"), ("r.example", "r.example/*"),
            ("r.example:5000/", "r.example:5000/*"), ("r.example/team/**", "r.example/team/*"),
            ("index.docker.io/library/nginx", "docker.io/library/nginx"),
            ("registry-1.docker.io/team/*", "docker.io/team/*"),
            ("docker.io/nginx", "docker.io/library/nginx"), ("nginx", "docker.io/library/nginx"),
            ("team/app", "docker.io/team/app"), ("team/*", "docker.io/team/*"),
            ("r.example/*/app", nil), ("*.example/app", nil), ("", nil), ("r.example/a b", nil),
            ("r.example/a\u{301}", nil), ("r.example//app", nil),
        ] as [(String, String?)])
    func whatMatchesNothingIsRefusedWithWhatToWrite(pattern: String, instead: String?) {
        #expect(RepositoryPattern(pattern) == nil)
        #expect(RepositoryPattern.correction(of: pattern) == instead)
    }
}
