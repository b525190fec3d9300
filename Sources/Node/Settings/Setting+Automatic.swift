extension Setting {
    /// A duration whose default is `auto`, for a setting that means something else when an operator has chosen it.
    /// `auto` stores `value` and sets `isAutomatic`.
    static func automaticDuration(
        _ key: String, _ field: any Field<Duration>, _ isAutomatic: any Field<Bool>, _ value: String,
        _ range: ClosedRange<Duration>, _ doc: String
    ) -> Setting {
        let plain: Setting = duration(key, field, value, range, doc)
        return Setting(
            key: key, form: "duration or auto", defaultText: "auto", doc: doc,
            isSame: { plain.isSame($0, $1) && $0[keyPath: isAutomatic] == $1[keyPath: isAutomatic] },
            assign: { text, settings in
                settings[keyPath: isAutomatic] = text == "auto"
                return plain.assign(text == "auto" ? value : text, &settings).map { $0 + ", or auto" }
            })
    }
}
