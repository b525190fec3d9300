import ChunkCore

extension TextFile {
    /// Where a text that is not JSON goes wrong. Unlike a decoder's message, it quotes nothing, such as a password.
    package var jsonMistake: String {
        // No token of JSON spans lines. This finds comments, bare words and strings that are broken or not closed.
        let tokens = /(?:[-+.eE0-9{}\[\]:, \t\r]|"(?:[^"\\]|\\.)*+"|true|false|null)*+/
        let lines = text.utf8.split(separator: 10, omittingEmptySubsequences: false)
        for (number, bytes) in zip(1..., lines) {
            let line = String(decoding: bytes, as: UTF8.self)
            let end = line.prefixMatch(of: tokens)?.range.upperBound ?? line.startIndex
            guard let wrong = line[end...].unicodeScalars.first else { continue }
            let isInvisible = wrong.properties.isWhitespace || wrong.properties.generalCategory == .format
            return "invalid JSON in line \(number)"
                + (isInvisible ? ", which has a no-break space or another invisible character" : "")
        }
        return "invalid JSON; check its commas and brackets"
    }
}
