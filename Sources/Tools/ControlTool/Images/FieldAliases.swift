import ControlAPI
import ImageBuild

// The names that 0.1.0 printed, which are those of the properties. The JSON schema takes them from these literals.

extension BuildResult: HasAliases {
    package var aliases: [String: any Encodable] {
        ["bootstrapSize": bootstrapSize, "rawSize": rawSize, "storedSize": storedSize]
    }
}

extension ImageInspection: HasAliases {
    package var aliases: [String: any Encodable] {
        ["layers": layers.map { Aliased($0, $0.aliases) }, "blobs": blobs.map { Aliased($0, $0.aliases) }]
    }
}

extension ImageInspection.Layer: HasAliases {
    package var aliases: [String: any Encodable] { ["size": size] }
}

extension ImageInspection.Blob: HasAliases {
    package var aliases: [String: any Encodable] {
        [
            "rawSize": rawSize, "storedSize": storedSize, "smallestChunk": smallestChunk, "meanChunk": meanChunk,
            "largestChunk": largestChunk, "histogram": histogram.map { Aliased($0, $0.aliases) },
        ]
    }
}

extension ImageInspection.SizeClass: HasAliases {
    package var aliases: [String: any Encodable] { ["upTo": upTo] }
}
