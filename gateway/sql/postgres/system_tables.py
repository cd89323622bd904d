"""The names and columns of the system tables of PostgreSQL 14 that clients read. Pure."""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from .dialect import DATABASE

MARK: Final = "postgres:"
"""Precedes the name of a system table wherever a topic's name is expected. No topic has a colon in its name."""
_DEFINITIONS: Final = """
information_schema.columns table_catalog table_schema table_name column_name ordinal_position:cardinal column_default
  is_nullable data_type character_maximum_length:cardinal character_octet_length:cardinal numeric_precision:cardinal
  numeric_precision_radix:cardinal numeric_scale:cardinal datetime_precision:cardinal interval_type
  interval_precision:cardinal character_set_catalog character_set_schema character_set_name collation_catalog
  collation_schema collation_name domain_catalog domain_schema domain_name udt_catalog udt_schema udt_name scope_catalog
  scope_schema scope_name maximum_cardinality:cardinal dtd_identifier is_self_referencing is_identity
  identity_generation identity_start identity_increment identity_maximum identity_minimum identity_cycle is_generated
  generation_expression is_updatable
information_schema.key_column_usage constraint_catalog constraint_schema constraint_name table_catalog table_schema
  table_name column_name ordinal_position:cardinal position_in_unique_constraint:cardinal
information_schema.schemata catalog_name schema_name schema_owner default_character_set_catalog
  default_character_set_schema default_character_set_name sql_path
information_schema.table_constraints constraint_catalog constraint_schema constraint_name table_catalog table_schema
  table_name constraint_type is_deferrable initially_deferred enforced
information_schema.tables table_catalog table_schema table_name table_type self_referencing_column_name
  reference_generation user_defined_type_catalog user_defined_type_schema user_defined_type_name is_insertable_into
  is_typed commit_action
information_schema.views table_catalog table_schema table_name view_definition check_option is_updatable
  is_insertable_into is_trigger_updatable is_trigger_deletable is_trigger_insertable_into
pg_catalog.pg_am oid:oid amname amhandler amtype:char
pg_catalog.pg_attrdef oid:oid adrelid:oid adnum:int2 adbin
pg_catalog.pg_attribute attrelid:oid attname atttypid:oid attstattarget:int4 attlen:int2 attnum:int2 attndims:int4
  attcacheoff:int4 atttypmod:int4 attbyval:bool attalign:char attstorage:char attcompression:char attnotnull:bool
  atthasdef:bool atthasmissing:bool attidentity:char attgenerated:char attisdropped:bool attislocal:bool
  attinhcount:int4 attcollation:oid attacl:text[] attoptions:text[] attfdwoptions:text[] attmissingval
pg_catalog.pg_class oid:oid relname relnamespace:oid reltype:oid reloftype:oid relowner:oid relam:oid relfilenode:oid
  reltablespace:oid relpages:int4 reltuples:float4 relallvisible:int4 reltoastrelid:oid relhasindex:bool
  relisshared:bool relpersistence:char relkind:char relnatts:int2 relchecks:int2 relhasrules:bool relhastriggers:bool
  relhassubclass:bool relrowsecurity:bool relforcerowsecurity:bool relispopulated:bool relreplident:char
  relispartition:bool relrewrite:oid relfrozenxid:oid relminmxid:oid relacl:text[] reloptions:text[] relpartbound
pg_catalog.pg_collation oid:oid collname collnamespace:oid collowner:oid collprovider:char collisdeterministic:bool
  collencoding:int4 collcollate collctype collversion
pg_catalog.pg_constraint oid:oid conname connamespace:oid contype:char condeferrable:bool condeferred:bool
  convalidated:bool conrelid:oid contypid:oid conindid:oid conparentid:oid confrelid:oid confupdtype:char
  confdeltype:char confmatchtype:char conislocal:bool coninhcount:int4 connoinherit:bool conkey:int2[] confkey:int2[]
  conpfeqop:oid[] conppeqop:oid[] conffeqop:oid[] conexclop:oid[] conbin
pg_catalog.pg_database oid:oid datname datdba:oid encoding:int4 datistemplate:bool datallowconn:bool datconnlimit:int4
  datfrozenxid:oid datminmxid:oid dattablespace:oid datcollate datctype datacl:text[]
pg_catalog.pg_description objoid:oid classoid:oid objsubid:int4 description
pg_catalog.pg_enum oid:oid enumtypid:oid enumsortorder:float4 enumlabel
pg_catalog.pg_extension oid:oid extname extowner:oid extnamespace:oid extrelocatable:bool extversion extconfig:oid[]
  extcondition:text[]
pg_catalog.pg_index indexrelid:oid indrelid:oid indnatts:int2 indnkeyatts:int2 indisunique:bool indisprimary:bool
  indisexclusion:bool indimmediate:bool indisclustered:bool indisvalid:bool indcheckxmin:bool indisready:bool
  indislive:bool indisreplident:bool indkey:int2[] indcollation:oid[] indclass:oid[] indoption:int2[] indexprs indpred
pg_catalog.pg_indexes schemaname tablename indexname tablespace indexdef
pg_catalog.pg_inherits inhrelid:oid inhparent:oid inhseqno:int4 inhdetachpending:bool
pg_catalog.pg_matviews schemaname matviewname matviewowner tablespace hasindexes:bool ispopulated:bool definition
pg_catalog.pg_namespace oid:oid nspname nspowner:oid nspacl:text[]
pg_catalog.pg_opclass oid:oid opcmethod:oid opcname opcnamespace:oid opcowner:oid opcfamily:oid opcintype:oid
  opcdefault:bool opckeytype:oid
pg_catalog.pg_policy oid:oid polname polrelid:oid polcmd:char polpermissive:bool polroles:oid[] polqual polwithcheck
pg_catalog.pg_proc oid:oid proname pronamespace:oid proowner:oid prolang:oid procost:float4 prorows:float4
  provariadic:oid prosupport prokind:char prosecdef:bool proleakproof:bool proisstrict:bool proretset:bool
  provolatile:char proparallel:char pronargs:int2 pronargdefaults:int2 prorettype:oid proargtypes:oid[]
  proallargtypes:oid[] proargmodes:text[] proargnames:text[] proargdefaults protrftypes:oid[] prosrc probin prosqlbody
  proconfig:text[] proacl:text[]
pg_catalog.pg_publication oid:oid pubname pubowner:oid puballtables:bool pubinsert:bool pubupdate:bool pubdelete:bool
  pubtruncate:bool pubviaroot:bool
pg_catalog.pg_publication_rel oid:oid prpubid:oid prrelid:oid
pg_catalog.pg_range rngtypid:oid rngsubtype:oid rngmultitypid:oid rngcollation:oid rngsubopc:oid rngcanonical rngsubdiff
pg_catalog.pg_roles rolname rolsuper:bool rolinherit:bool rolcreaterole:bool rolcreatedb:bool rolcanlogin:bool
  rolreplication:bool rolconnlimit:int4 rolpassword rolvaliduntil rolbypassrls:bool rolconfig:text[] oid:oid
pg_catalog.pg_sequence seqrelid:oid seqtypid:oid seqstart:int8 seqincrement:int8 seqmax:int8 seqmin:int8 seqcache:int8
  seqcycle:bool
pg_catalog.pg_settings name setting unit category short_desc extra_desc context vartype source min_val max_val
  enumvals:text[] boot_val reset_val sourcefile sourceline:int4 pending_restart:bool
pg_catalog.pg_statistic_ext oid:oid stxrelid:oid stxname stxnamespace:oid stxowner:oid stxstattarget:int4 stxkeys:int2[]
  stxkind:text[] stxexprs
pg_catalog.pg_tables schemaname tablename tableowner tablespace hasindexes:bool hasrules:bool hastriggers:bool
  rowsecurity:bool
pg_catalog.pg_tablespace oid:oid spcname spcowner:oid spcacl:text[] spcoptions:text[]
pg_catalog.pg_trigger oid:oid tgrelid:oid tgparentid:oid tgname tgfoid:oid tgtype:int2 tgenabled:char tgisinternal:bool
  tgconstrrelid:oid tgconstrindid:oid tgconstraint:oid tgdeferrable:bool tginitdeferred:bool tgnargs:int2 tgattr:int2[]
  tgargs tgqual tgoldtable tgnewtable
pg_catalog.pg_type oid:oid typname typnamespace:oid typowner:oid typlen:int2 typbyval:bool typtype:char typcategory:char
  typispreferred:bool typisdefined:bool typdelim:char typrelid:oid typsubscript typelem:oid typarray:oid typinput
  typoutput typreceive typsend typmodin typmodout typanalyze typalign:char typstorage:char typnotnull:bool
  typbasetype:oid typtypmod:int4 typndims:int4 typcollation:oid typdefaultbin typdefault typacl:text[]
pg_catalog.pg_views schemaname viewname viewowner definition
"""
COLUMNS: Final[Mapping[str, Mapping[str, str]]] = {
    table: {name: kind or "text" for name, _, kind in (one.partition(":") for one in columns)}
    for table, *columns in map(str.split, re.split(r"\n(?! )", _DEFINITIONS.strip()))
}
"""The type of each column of each table. `cardinal` is an integer that may be null."""


def find_system_table(path: Sequence[str]) -> str | None:
    """Return the marked name of the system table that a table name means. As in PostgreSQL, it hides a topic."""
    parts = [one.lower() for one in path]
    if len(parts) == 3 and parts[0] == DATABASE:
        del parts[0]
    name = ".".join(parts if len(parts) > 1 else ["pg_catalog", *parts])
    return MARK + name if name in COLUMNS else None
