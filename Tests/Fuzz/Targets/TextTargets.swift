import ChunkCore
import Integrity
import OCISpec

let textFuzzTargets: [FuzzTarget] = [
    FuzzTarget(name: "text-file", run: fuzzTextFile), FuzzTarget(name: "setting-value", run: fuzzSettingValue),
]

@Sendable private func fuzzTextFile(_ bytes: [UInt8]) {
    let pem = PEMFile(bytes)
    require(PEMFile(Array(pem.certificates.joined())).certificates == pem.certificates, "a certificate is lost")
    let distrusted = DistrustedKeys(pem: bytes)
    guard let file = try? TextFile(bytes) else {
        return require(
            distrusted.keys == nil && distrusted.problem != nil, "keys stay trusted although a file is refused")
    }
    var previous: Int = 0
    for line in file.lines {
        require(line.number > previous && !line.words.isEmpty, "line \(line.number) is empty or out of order")
        require(
            line.words.allSatisfy { !$0.isEmpty && !$0.utf8.contains { [9, 10, 13, 32, 35].contains($0) } }, "\(line)")
        previous = line.number
    }
    require(file.value.utf8.last != 10 && file.value.utf8.last != 13, "a value with its line end")
    require(file.trimmedValue.utf8.count <= file.value.utf8.count, "trimming adds bytes")
    for line in file.lines where line.words[0] == "distrust" {
        require(distrusted.excludes(line.words.last.flatMap { Digest($0) }), "the key of \(line) stays trusted")
    }
    if let trace = try? AccessTrace(file: bytes) {
        require((try? AccessTrace(decoding: trace.encoded())) == trace, "writing and reading changes the trace")
    }
}

@Sendable private func fuzzSettingValue(_ bytes: [UInt8]) {
    let text: String = String(decoding: bytes, as: UTF8.self)
    if let size = Quantity.bytes(text) { require(Quantity.bytes("\(size)B") == size, "size \(size)") }
    if let time = Quantity.microseconds(text) {
        require(Quantity.microseconds("\(time)us") == time, "duration \(time)")
    }
    require(!RepositoryPattern.covering(text).isEmpty, "an entry that protects nothing")
    require(PathArgument.path(of: text).utf8.count <= text.utf8.count, "decoding adds bytes")
    guard !bytes.contains(0) else { return }
    let word: String = PathArgument.word(for: "/" + text)
    require(word.utf8.allSatisfy { $0 > 32 }, "more than one word")
    require(PathArgument.path(of: word).utf8.elementsEqual(("/" + text).utf8), "writing and reading changes the path")
}
