import HTTPServing
import Testing

@testable import Mirror

@Suite struct MirrorTokenTests {
    private func call(_ target: String = "/token?scope=a", _ fields: [String: String]) -> ServerRequest {
        ServerRequest(method: "GET", target: target, fields: fields.map { (name: $0.key, value: $0.value) })
    }

    private func token(_ fields: [String: String]) -> String? {
        guard case .bytes(let bytes)? = MirrorToken.answer(to: call("/token?scope=a", fields))?.body else { return nil }
        return String(decoding: bytes, as: UTF8.self).split(separator: "\"").dropLast().last.map(String.init)
    }

    @Test(arguments: ["Basic dTpw", nil]) func aTokenStandsForTheCredentialsThatGotIt(authorization: String?) throws {
        let issued = try #require(token(authorization.map { ["Authorization": $0] } ?? [:]))
        let next = call("/v2/", ["Authorization": "Bearer " + issued, "Host": "127.0.0.1:4712"])
        #expect(MirrorToken.authorization(of: next) == authorization)
        #expect(MirrorToken.challenge(for: next) == nil, "a caller is asked once")
    }

    @Test func theRealmIsTheAddressThatTheCallerUsed() {
        #expect(
            MirrorToken.challenge(for: call("/v2/", ["Host": "[::1]:4712"]))
                == #"Bearer realm="http://[::1]:4712/token",service="chunkd""#)
    }

    @Test(arguments: ["", "a\"b", "a b", "a\\", "é"]) func nothingButPlainTextIsEchoed(text: String) {
        #expect(MirrorToken.challenge(for: call("/v2/", ["Host": text])) == nil)
        #expect(token(["Authorization": "Basic " + text]) == nil)
    }

    @Test func otherPathsGetNoToken() {
        for target in ["/tokens", "/token/", "/v2/token"] { #expect(MirrorToken.answer(to: call(target, [:])) == nil) }
    }
}
