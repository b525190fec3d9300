import LinuxSystem

/// The names in a directory of the gate's store, without its tag for backup programs.
func storedEntries(_ path: String) throws -> [String] { try Directory.names(path).filter { $0 != "CACHEDIR.TAG" } }
