from . import steps


def pytest_generate_tests(metafunc):
    if "history" in metafunc.fixturenames:
        options = metafunc.config.option
        given = {str(number): steps.parse(text) for number, text in enumerate(options.replay, 1)} or steps.regressions(options.cluster)
        metafunc.parametrize("history", given.values(), ids=list(given))


def pytest_collection_modifyitems(config, items):
    if config.option.replay:
        config.hook.pytest_deselected(items=[item for item in items if "history" not in item.fixturenames])
        items[:] = [item for item in items if "history" in item.fixturenames]
