extension Setting {
    /// A duration whose default is `auto`, for a setting that means something else when an operator has chosen it.
    /// `auto` stores `value` and sets `isAutomatic`.
    static func automaticDuration(
        _ key: String, _ field: any Field<Duration>, _ isAutomatic: any Field<Bool>, _ value: String,
        _ range: ClosedRange<Duration>, _ doc: String
    ) -> Setting {
        automatic(duration(key, field, value, range, doc), isAutomatic, value)
    }

    /// A size whose default is `auto`, like `automaticDuration`.
    static func automaticSize(
        _ key: String, _ field: any Field<UInt64>, _ isAutomatic: any Field<Bool>, _ value: String,
        _ range: ClosedRange<UInt64>, _ doc: String
    ) -> Setting {
        automatic(size(key, field, value, range, doc), isAutomatic, value)
    }

    /// A number whose default is `auto`, like `automaticDuration`.
    static func automaticNumber(
        _ key: String, _ field: any Field<Int>, _ isAutomatic: any Field<Bool>, _ value: Int,
        _ range: ClosedRange<Int>, _ doc: String
    ) -> Setting {
        automatic(number(key, field, value, range, doc), isAutomatic, String(value))
    }

    /// A rate whose default is `auto`, like `automaticDuration`.
    static func automaticRate(
        _ key: String, _ field: any Field<UInt64?>, _ isAutomatic: any Field<Bool>, _ value: String, _ doc: String
    ) -> Setting {
        automatic(rate(key, field, value, doc), isAutomatic, value)
    }

    private static func automatic(_ plain: Setting, _ isAutomatic: any Field<Bool>, _ value: String) -> Setting {
        Setting(
            key: plain.key, form: plain.form + " or auto", defaultText: "auto", doc: plain.doc,
            isSame: { plain.isSame($0, $1) && $0[keyPath: isAutomatic] == $1[keyPath: isAutomatic] },
            assign: { text, settings in
                settings[keyPath: isAutomatic] = text == "auto"
                return plain.assign(text == "auto" ? value : text, &settings).map { $0 + ", or auto" }
            })
    }
}
