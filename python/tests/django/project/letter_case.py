# ruff: noqa: RUF001 - Greek and Cyrillic letters are the subject
"""Lookups ignore the case of all letters; schemas do not. Usage: letter_case.py HOST NAME."""

import sys

import django
from django.conf import settings
from django.core.exceptions import ValidationError
from django.db import IntegrityError, connection, models
from django.db.models import Case, F, Max, Q, Value, When
from django.db.models.functions import Collate, Concat
from django.db.models.lookups import IContains, IExact

HOST, NAME = sys.argv[1:]

settings.configure(DATABASES={"default": {"ENGINE": "dqlite.django", "NAME": NAME, "HOST": HOST}})
django.setup()


class Word(models.Model):  # noqa: DJ008 - never shown
    text = models.TextField(null=True)  # noqa: DJ001 - NULL is a case
    term = models.TextField(default="")
    data = models.JSONField(default=dict)

    class Meta:
        app_label = "shop"


WORDS = Word.objects
LOOKUPS = ("iexact", "icontains", "istartswith", "iendswith")

# The text, the term, and whether each of the lookups matches on PostgreSQL.
CASES = [
    ("Müller", "MÜLLER", "1111"),
    ("ÖL und Essig", "öl", "0110"),
    ("Heizöl", "ÖL", "0101"),
    ("Möller", "MÜLLER", "0000"),
    ("Muller", "müller", "0000"),
    ("ΟΔΟΣ", "οδος", "1111"),
    ("Москва", "СКВ", "0100"),
    ("ᾼ", "ᾳ", "1111"),
    ("Straße", "STRASSE", "0000"),
    ("ü*?[^]-%_\\", "Ü*?[^]-%_\\", "1111"),
    ("üab", "Ü*", "0000"),
    ("üa", "Ü?", "0000"),
    ("üa", "Ü_", "0000"),
    ("üa", "Ü%", "0000"),
    ("ü\nö", "Ü\nÖ", "1111"),
    ("Ю" + "Я" * 9000, "ю" + "я" * 9000, "1111"),
    ("Ю" + "Я" * 9000, "ю" + "я" * 8999 + "_", "0000"),
    ("ü", "", "0111"),
    (None, "ü", "0000"),
]


def matches(name, term):
    return "".join(str(WORDS.filter(**{f"{name}__{it}": term}).count()) for it in LOOKUPS)


def lookups_have_the_results_of_postgresql():
    for text, term, expected in CASES:
        WORDS.update(text=text, term=term, data={"key": text or ""})
        for right in term, F("term"), Value(term), Concat(Value(term[:1]), Value(term[1:])):
            assert matches("text", right) == expected, (text, term, right)
        assert matches("data__key", term) == expected, (text, term)


def lookups_work_in_each_part_of_a_query():
    WORDS.update(text="Öl", term="öL")
    assert not WORDS.exclude(text__iexact="öl").exists()
    assert WORDS.values("text").annotate(n=Max("id")).filter(text__iexact=Max("term")).exists()
    assert WORDS.annotate(same=Q(text__iexact=F("term"))).get().same is True
    assert WORDS.filter(text__icontains="ö").update(term="ÖL") == 1


def values_and_expressions_agree_on_each_letter():
    characters = map(chr, range(0x2000))
    letters = "".join(it for it in characters if it.upper().lower() == it != it.upper())
    other_case = letters.upper()
    WORDS.update(text=letters, term=other_case)
    assert matches("text", other_case) == matches("text", F("term")) == "1111"


def index_with_nocase_still_helps():
    with connection.schema_editor() as editor:
        editor.add_index(Word, models.Index(Collate("text", "nocase"), name="by_text"))
    for term in "miller", "müller", "Öl", "Москва", Value("miller"), Value("Öl"):
        assert "USING INDEX by_text" in WORDS.filter(text__iexact=term).explain(), term
    assert "USING INDEX by_text" in WORDS.filter(text__istartswith="Ö").explain()

    WORDS.update(text="Потоп_1")
    assert matches("text", "пОТОП_1") == "1111"
    assert matches("text", "п") == "0110"


def lookups_of_packages_keep_their_meaning():
    class Lacks(IContains):
        def get_rhs_op(self, _, rhs):
            return f"NOT LIKE {rhs}"

    class WithoutHyphens(IExact):
        def process_lhs(self, *args):
            sql, params = super().process_lhs(*args)
            return f"replace({sql}, %s, '')", [*params, "-"]

    WORDS.update(text="Öl-Bad")
    assert WORDS.filter(Lacks(F("text"), "ü")).exists()
    assert WORDS.filter(WithoutHyphens(F("text"), "ölbad")).exists()


def node_without_the_function_knows_ascii():
    def older_node(execute, sql, *rest):
        return execute(sql.replace("dqlite_fold_case", "dqlite_fold_case_lacks"), *rest)

    WORDS.update(text="Öl", term="ÖL")
    with connection.execute_wrapper(older_node):
        assert matches("text", F("term")) == matches("text", "öl") == "1111"

    WORDS.update(term="öl")
    assert matches("text", F("term")) == "1111"


def schemas_keep_their_meaning():
    has_o = Q(name__icontains="ö")

    class Shop(models.Model):  # noqa: DJ008 - never shown
        name = models.TextField()
        owner = models.TextField(default="")
        is_same = models.BooleanField(db_default=IExact(Value("Ö"), Value("ö")))
        marked = models.GeneratedField(
            expression=Case(When(has_o, then="name")),
            output_field=models.TextField(null=True),
            db_persist=True,
        )

        class Meta:
            app_label = "shop"
            indexes = (models.Index(fields=["name"], condition=has_o, name="partial"),)
            constraints = (
                models.CheckConstraint(condition=~Q(name__iexact=F("owner")), name="differs"),
                models.CheckConstraint(condition=~Q(name__istartswith="ü"), name="no_u"),
                models.UniqueConstraint(fields=["name"], condition=has_o, name="conditional"),
                models.UniqueConstraint(Case(When(has_o, then="name")), name="computed"),
                models.UniqueConstraint(fields=["marked"], name="generated"),
            )

    def verdicts(**values):
        """Return whether validation accepts a row, and whether the database does."""
        shop, is_valid = Shop(**values), True
        try:
            shop.validate_constraints()
        except ValidationError:
            is_valid = False
        try:
            shop.save()
        except IntegrityError:
            return is_valid, False
        return is_valid, True

    with connection.schema_editor() as editor:
        editor.create_model(Shop)
    for name in "Öl", "Öl", "Übel", "öl":
        assert verdicts(name=name) == (True, True), name
    assert verdicts(name="Äpfel", owner="äpfel") == (True, True)

    with connection.schema_editor() as editor:
        wider = models.CharField(max_length=99)
        wider.set_attributes_from_name("owner")
        editor.alter_field(Shop, Shop._meta.get_field("owner"), wider)  # noqa: SLF001 - public

    for name in "öl", "übel":
        assert verdicts(name=name) == (False, False), name
    assert list(Shop.objects.exclude(marked=None).values_list("name", flat=True)) == ["öl"]
    assert Shop.objects.filter(has_o).count() == 3

    with connection.cursor() as cursor:
        schema = str(cursor.execute("SELECT sql FROM sqlite_master").fetchall())
        assert "dqlite_" not in schema
        assert cursor.execute("SELECT 'Ö' LIKE 'ö'").fetchone() == (0,)


with connection.schema_editor() as editor:
    editor.create_model(Word)
WORDS.create()

lookups_have_the_results_of_postgresql()
lookups_work_in_each_part_of_a_query()
values_and_expressions_agree_on_each_letter()
index_with_nocase_still_helps()
lookups_of_packages_keep_their_meaning()
node_without_the_function_knows_ascii()
schemas_keep_their_meaning()
