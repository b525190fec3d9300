import ChunkCore
import FoundationEssentials
import LinuxSystem
import TestSupport
import Testing

@testable import PKI

@Suite struct IssuerInputTests {
    @Test func usableNodeNamesAreKeptAndOthersNeverCollide() {
        let longest: String = String(repeating: "a", count: 63)
        for name in ["ip-10-0-0-1.ec2.internal", longest] { #expect(IssuedNames.node(name).text == name) }
        var names: [String] = [longest + "b", longest + "c", "worker." + longest, "UPPER", "", "-", "ü"]
        names.append(String(repeating: "a", count: 28) + "-" + longest)
        names += [IssuedNames.node(longest + "b").text, IssuedNames.indexer(podUID: "1").text]
        let mapped: [String] = names.map { IssuedNames.node($0).text }
        #expect(Set(mapped).count == names.count && mapped.allSatisfy { $0.contains(".-") })
        #expect(IssuedNames.node("").text == "node.-e3b0c44298fc1c149afbf4c8996fb924")
        #expect(mapped[2].hasPrefix("worker.-"))
        #expect(IssuedNames.indexer(podUID: "1") != IssuedNames.indexer(podUID: "2"))
    }

    @Test(arguments: ["", "name", "a/b/c", "a/", "../a", "a/b?watch=1", "A/b"])
    func malformedObjectNamesAreRefused(text: String) {
        #expect(throws: IssuerError.self) { try ObjectName(text, setting: "issuer.secret") }
    }

    private func mutated(_ bytes: [UInt8], _ random: inout SeededGenerator) -> [UInt8] {
        var bytes: [UInt8] = bytes
        for _ in 0..<Int.random(in: 1...3, using: &random) where !bytes.isEmpty {
            let index: Int = Int.random(in: bytes.indices, using: &random)
            switch Int.random(in: 0..<8, using: &random) {
            case 0: bytes.removeSubrange(index...)
            case 1: bytes.remove(at: index)
            case 2: bytes.insert(UInt8.random(in: 0...255, using: &random), at: index)
            default: bytes[index] ^= 1 << UInt8.random(in: 0..<8, using: &random)
            }
        }
        return bytes
    }

    private func generator() -> SeededGenerator {
        let seed: UInt64 = SeededGenerator.seedOfThisRun(environment: Environment.all)
        print("seed \(seed)")
        return SeededGenerator(seed: seed)
    }

    @Test func aMutatedSigningRequestNeverYieldsAnotherKey() throws {
        var random: SeededGenerator = generator()
        let pair = try KeyPair()
        let lines: [Substring] = try pair.signingRequest().split(separator: "\n")
        let der: [UInt8] = Array(try #require(Data(base64Encoded: lines.dropFirst().dropLast().joined())))
        func key(_ der: [UInt8]) -> PublicKey? {
            let body: String = Data(der).base64EncodedString(options: [.lineLength64Characters, .endLineWithLineFeed])
            return try? KeyPair.publicKey(inRequest: Array("\(lines[0])\n\(body)\n\(lines[lines.count - 1])\n".utf8))
        }
        #expect(key(der) == pair.publicKey)
        #expect(key(der.dropLast() + [der[der.count - 1] ^ 1]) == nil, "the signature is verified")
        #expect(key(der + [0]) == nil && key([]) == nil)
        for _ in 0..<2000 {
            let found: PublicKey? = key(mutated(der, &random))
            #expect(found == nil || found == pair.publicKey)
        }
    }

    @Test func mutatedClaimsYieldAValidNameOrNone() {
        var random: SeededGenerator = generator()
        let claims: [UInt8] = Array(#"{"kubernetes.io":{"node":{"name":"node-1"},"pod":{"uid":"?>?>?>"}}}"#.utf8)
        func binding(_ claims: [UInt8]) -> BoundToken.Binding? {
            let payload: String = Data(claims).base64EncodedString()
                .replacing("+", with: "-").replacing("/", with: "_").replacing("=", with: "")
            return BoundToken(text: "e30.\(payload).c2ln").binding
        }
        #expect(binding(claims)?.node?.name == "node-1" && binding(claims)?.pod?.uid == "?>?>?>")
        for _ in 0..<2000 {
            guard let name: String = binding(mutated(claims, &random))?.node?.name else { continue }
            let issued: String = IssuedNames.node(name).text
            #expect(issued == name || issued.contains(".-"))
        }
    }
}
