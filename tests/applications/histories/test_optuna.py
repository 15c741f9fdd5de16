"""The Alembic migrations of Optuna's storage, which rebuild most tables and move values between them."""

import json
import sqlite3
from contextlib import closing
from importlib.resources import files

import optuna
import pytest
from alembic import command
from alembic.config import Config
from support.histories.rollout import Application, assert_ends_like_a_plain_file

RANGE = json.dumps({"name": "UniformDistribution", "attributes": {"low": 0, "high": 100}})  # v3.0.0.a converts it
INFINITY = 3.4028235e38  # as earlier releases stored it


class Optuna(Application):
    releases = ("v0.9.0.a", "v1.3.0.a", "v2.6.0.a", "head")
    local = ("version_info",)
    generated = ("trials.datetime_start", "trials.datetime_complete")

    def migrate(self, file, release):
        # Optuna's env.py opens a plain connection of its own.
        folder = files("optuna.storages._rdb")
        config = Config(folder / "alembic.ini")
        config.set_main_option("script_location", str(folder / "alembic"))
        config.set_main_option("sqlalchemy.url", f"sqlite:///{file.path}")
        command.upgrade(config, self.releases[release])
        if self.releases[release] == "head":
            open_storage(file).engine.dispose()  # it creates a table and a row that no migration does

    def edit(self, file, release, user, number):
        if self.releases[release] == "head":
            run_trial(file, user, number)
            return
        with closing(sqlite3.connect(file.path, factory=file.connection_class)) as db, db:
            write_old_trial(db, release, user, number)


def open_storage(file):
    options = {"connect_args": {"factory": file.connection_class}}
    return optuna.storages.RDBStorage(f"sqlite:///{file.path}", engine_kwargs=options)


def run_trial(file, user, number):
    storage = open_storage(file)
    study = optuna.create_study(storage=storage, study_name=user, load_if_exists=True)
    study.set_user_attr("edit", number)
    study.enqueue_trial({"x": number})
    study.optimize(lambda trial: trial.suggest_float("x", 0, 100) / 2, n_trials=1)
    storage.engine.dispose()


def write_old_trial(db, release, user, number):
    """Add a trial to the user's study in an earlier release's schema, which today's Optuna cannot use."""

    def insert(table, **row):
        sql = f"INSERT INTO {table} ({', '.join(row)}) VALUES ({', '.join('?' * len(row))})"
        return db.execute(sql, [*row.values()]).lastrowid

    (study,) = db.execute("SELECT max(study_id) FROM studies WHERE study_name = ?", (user,)).fetchone()
    if study is None:
        study = insert("studies", study_name=user, direction="MINIMIZE")
        insert("study_user_attributes", study_id=study, key="edit")
    db.execute("UPDATE study_user_attributes SET value_json = ? WHERE study_id = ?", (number, study))

    (position,) = db.execute("SELECT count(*) FROM trials WHERE study_id = ?", (study,)).fetchone()
    trial = insert("trials", study_id=study, state="COMPLETE")
    insert("trial_params", trial_id=trial, param_name="x", param_value=number, distribution_json=RANGE)
    if release == 0:
        insert("trial_system_attributes", trial_id=trial, key="_number", value_json=position)
    else:
        db.execute("UPDATE trials SET number = ? WHERE trial_id = ?", (position, trial))

    steps = enumerate([INFINITY, number])  # v3.0.0.c moves infinity to another column
    if release < 2:
        db.execute("UPDATE trials SET value = ? WHERE trial_id = ?", (number / 2, trial))
        for step, value in steps:
            insert("trial_values", trial_id=trial, step=step, value=value)
    else:
        insert("trial_values", trial_id=trial, objective=0, value=number / 2)
        for step, value in steps:
            insert("trial_intermediate_values", trial_id=trial, step=step, intermediate_value=value)


@pytest.mark.filterwarnings("ignore:UniformDistribution has been deprecated")
def test_history_ends_like_a_plain_file(tmp_path):
    assert_ends_like_a_plain_file(Optuna(), tmp_path)
