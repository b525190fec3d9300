import Foundation

/// The files of this repository, as the tests about them see it.
enum Repository {
    /// The top directory: four up from this file, links resolved.
    static let root: URL = URL(fileURLWithPath: #filePath).resolvingSymlinksInPath()
        .deletingLastPathComponent().deletingLastPathComponent().deletingLastPathComponent().deletingLastPathComponent()

    /// Files below `folder` whose names end in one of `suffixes`, as paths relative to the top, sorted.
    static func files(in folder: String, ending suffixes: [String]) -> [String] {
        let base = root.appendingPathComponent(folder)
        guard let walk = FileManager.default.enumerator(atPath: base.path) else { return [] }
        let names = walk.compactMap { $0 as? String }
            .filter { name in suffixes.contains { name.hasSuffix($0) } && !name.hasPrefix(".") }
        return names.map { folder.isEmpty ? $0 : folder + "/" + $0 }.sorted()
    }

    /// The folders that hold scripts, units and charts.
    static let scriptFolders = [
        "scripts", "cluster", "packaging", "Benchmarks", "charts", ".ci", "Tests/Chaos", "Tests/Chart",
        "Tests/Packaging", "Tests/System",
    ]

    /// Every Swift file of ours.
    static var swiftFiles: [String] {
        // Generated files are not read by people (scripts/generate-protobuf).
        (["Package.swift"] + files(in: "Sources", ending: [".swift"]) + files(in: "Tests", ending: [".swift"]))
            .filter { !$0.contains("/Generated/") }
    }

    static var documents: [String] {
        [
            "README.md", "CHANGELOG.md", "CONTRIBUTING.md", "Benchmarks/README.md", "Tests/Releases/README.md",
            "charts/chunkd/README.md", "packaging/README.md",
        ]
            + files(in: "docs", ending: [".md"])
    }

    static func text(_ path: String) throws -> String {
        try String(contentsOf: root.appendingPathComponent(path), encoding: .utf8)
    }

    /// A relative path without `.` and `..`.
    static func normalised(_ path: String) -> String {
        var parts: [Substring] = []
        for part in path.split(separator: "/") where part != "." {
            if part == ".." { _ = parts.popLast() } else { parts.append(part) }
        }
        return parts.joined(separator: "/")
    }

    static func exists(_ path: String) -> Bool {
        FileManager.default.fileExists(atPath: root.appendingPathComponent(path).path)
    }

    /// Runs a program at the top of the repository; its exit status and its output. `environment` is the whole of it, nil
    /// that of this process.
    static func run(_ words: [String], environment: [String: String]? = nil) throws -> (status: Int32, said: String) {
        let process = Process()
        process.executableURL = URL(fileURLWithPath: "/usr/bin/env")
        process.arguments = words
        process.currentDirectoryURL = root
        if let environment { process.environment = environment }
        let output = Pipe()
        process.standardOutput = output
        process.standardError = output
        try process.run()
        let said = String(decoding: output.fileHandleForReading.readDataToEndOfFile(), as: UTF8.self)
        process.waitUntilExit()
        return (process.terminationStatus, said)
    }

    /// Every module: one level below the folders of Sources, and what only tests use.
    static func modules() throws -> [String] {
        try directories(in: "Sources").flatMap { try directories(in: "Sources/" + $0) }
            + directories(in: "Tests/Support")
    }

    /// The directories right below `folder`, sorted.
    static func directories(in folder: String) throws -> [String] {
        let base = root.appendingPathComponent(folder)
        return try FileManager.default.contentsOfDirectory(atPath: base.path).filter { name in
            var isDirectory: ObjCBool = false
            let path = base.appendingPathComponent(name).path
            return FileManager.default.fileExists(atPath: path, isDirectory: &isDirectory) && isDirectory.boolValue
        }.sorted()
    }
}

/// Something a rule forbids, and where.
struct Finding: Equatable, CustomStringConvertible {
    var file: String
    /// From 1; 0 for the whole file.
    var line: Int
    var what: String

    var description: String { line == 0 ? "\(file): \(what)" : "\(file):\(line): \(what)" }
}
