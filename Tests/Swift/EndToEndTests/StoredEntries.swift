import TestSupport

extension BytePath {
    /// The names in a directory of the gate's store, without its tag for backup programs.
    func storedEntries() throws -> [[UInt8]] { try entries().filter { $0 != Array("CACHEDIR.TAG".utf8) } }
}
