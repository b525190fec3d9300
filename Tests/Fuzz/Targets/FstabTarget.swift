import ControlTool

let fstabFuzzTargets: [FuzzTarget] = [FuzzTarget(name: "fstab", run: fuzzFstab)]

/// The first line is a directory, the rest is the table.
@Sendable private func fuzzFstab(_ bytes: [UInt8]) {
    let head: ArraySlice<UInt8> = bytes.prefix { $0 != 10 }
    let directory: String = "/" + String(decoding: head, as: UTF8.self)
    let input: [UInt8] = Array(bytes.dropFirst(head.count + 1))
    var table: Fstab = Fstab(bytes: input)
    require(table.bytes == input, "reading and writing changes the table")
    let hadLine: Bool = table.has(directory)
    table.remove(directory)
    require(!table.has(directory) && (hadLine || table.bytes == input), "removing changes another line")
    let others: [UInt8] = table.bytes
    guard table.add("r.example/a", at: directory) else { return require(table.bytes == others, "a refusal changes it") }
    require(table.has(directory), "the new line is not found")
    table.remove(directory)
    require(table.bytes == others || table.bytes == others + [10], "adding and removing changes another line")
}
