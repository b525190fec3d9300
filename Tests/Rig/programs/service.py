"""The program of the image with 40 layers: a Flask application that answers one request from SQLite."""

import importlib

# The packages exist only in the image.
flask, sqlalchemy, yaml, *_ = map(importlib.import_module, ("flask", "sqlalchemy", "yaml", "requests", "jwt", "prometheus_client"))


def status() -> str:
    with sqlalchemy.create_engine(yaml.safe_load("database: sqlite://")["database"]).connect() as connection:
        return str(flask.render_template_string("{{ state }}", state=connection.scalar(sqlalchemy.text("SELECT 'ready'"))))


app = flask.Flask(__name__)
app.add_url_rule("/", view_func=status)
print(app.test_client().get("/").text, flush=True)
