import ControlAPI
import ImageBuild

// The names that 0.1.0 printed. scripts/control_schema.py lists them too.

extension BuildResult: HasAliases {
    package var aliases: [String: any Encodable] {
        ["bootstrapSize": bootstrapSize, "rawSize": rawSize, "storedSize": storedSize]
    }
}

extension ImageInspection: HasAliases {
    package var aliases: [String: any Encodable] {
        [
            "layers": layers.map { Aliased($0, ["size": $0.size]) },
            "blobs": blobs.map { Aliased($0, $0.aliases) },
        ]
    }
}

extension ImageInspection.Blob {
    fileprivate var aliases: [String: any Encodable] {
        [
            "rawSize": rawSize, "storedSize": storedSize, "smallestChunk": smallestChunk, "meanChunk": meanChunk,
            "largestChunk": largestChunk, "histogram": histogram.map { Aliased($0, ["upTo": $0.upTo]) },
        ]
    }
}
