// Measures one WebAssembly library for sqlite_libraries.py, which passes the workload on standard input. The working
// directory has node_modules. Both databases are in memory, and no network function is called.
import assert from "node:assert";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

const work = JSON.parse(readFileSync(0, "utf8"));
const installed = (file) => pathToFileURL(resolve("node_modules", file));

// A library's `connect` returns `prepare`, which turns SQL into a function from parameters to rows.
async function crSqlite() {
  const { Factory, SQLITE_ROW } = await import(installed("@vlcn.io/wa-sqlite/src/sqlite-api.js"));
  const build = await import(installed("@vlcn.io/wa-sqlite/dist/crsqlite-sync.mjs"));
  const wasmBinary = readFileSync(installed("@vlcn.io/wa-sqlite/dist/crsqlite-sync.wasm"));
  const sqlite = Factory(await build.default({ wasmBinary }));
  // It refuses UNIQUE and foreign keys, so `code` gets a plain index.
  const tables = work.schema.replaceAll(/ UNIQUE| REFERENCES tiny/g, "");
  const indexes = Object.keys(work.children).map((table) => `CREATE INDEX ${table}_code ON ${table} (code);`);
  return {
    schema: tables + indexes.join(""),
    newKey: (number) => number + 1,
    enable: "SELECT crsql_as_crr(?)",
    version: "SELECT crsql_db_version()",
    async connect() {
      const handle = await sqlite.open_v2(":memory:");
      return async (sql) => {
        const { stmt } = await sqlite.prepare_v2(handle, sqlite.str_value(sqlite.str_new(handle, sql)));
        return async (parameters) => {
          const rows = [];
          sqlite.bind_collection(stmt, parameters);
          while ((await sqlite.step(stmt)) === SQLITE_ROW) rows.push(sqlite.row(stmt));
          await sqlite.reset(stmt);
          return rows;
        };
      };
    },
    async transfer(author, receiver, since) {
      const cells = await author.run("SELECT * FROM crsql_changes WHERE db_version > ?", since);
      const insert = `INSERT INTO crsql_changes VALUES (${cells[0].map(() => "?")})`;
      await receiver.run("BEGIN");
      for (const cell of cells) await receiver.run(insert, ...cell);
      await receiver.run("COMMIT");
    },
  };
}

async function sqliteSync() {
  const build = await import(installed("@sqliteai/sqlite-wasm/node.mjs"));
  const sqlite = await build.default({ print() {}, printErr() {} });
  const columns = "tbl, pk, col_name, col_value, col_version, db_version, site_id, cl, seq";
  const encode = `SELECT cloudsync_payload_encode(${columns}) FROM cloudsync_changes WHERE db_version > ?`;
  return {
    schema: work.schema.replaceAll("INTEGER", "TEXT"), // it needs text keys
    newKey: () => randomUUID(),
    enable: "SELECT cloudsync_init(?)",
    version: "SELECT cloudsync_db_version()",
    connect() {
      const handle = new sqlite.oo1.DB(":memory:");
      return (sql) => {
        const statement = handle.prepare(sql);
        return (parameters) => {
          const rows = [];
          if (parameters.length > 0) statement.bind(parameters);
          while (statement.step()) rows.push(statement.get([]));
          statement.reset();
          return rows;
        };
      };
    },
    async transfer(author, receiver, since) {
      await receiver.run("SELECT cloudsync_payload_apply(?)", await author.value(encode, since));
    },
  };
}

class Database {
  statements = new Map();

  static async create(library, { synced }) {
    const database = Object.assign(new Database(), { prepare: await library.connect() });
    const schema = library.schema.replaceAll("PRIMARY KEY", "PRIMARY KEY NOT NULL");
    for (const sql of schema.split(";").filter(Boolean)) await database.run(sql);
    if (synced) for (const table of ["tiny", ...Object.keys(work.children)]) await database.run(library.enable, table);
    return database;
  }

  async run(sql, ...parameters) {
    if (!this.statements.has(sql)) this.statements.set(sql, await this.prepare(sql));
    return this.statements.get(sql)(parameters);
  }

  async value(sql, ...parameters) {
    return (await this.run(sql, ...parameters))[0][0];
  }

  async bytes() {
    return (await this.value("PRAGMA page_count")) * (await this.value("PRAGMA page_size"));
  }

  async fill(newKey) {
    const parents = Array.from({ length: work.parents }, (_, number) => newKey(number));
    await this.run("BEGIN");
    for (const [number, key] of parents.entries()) await this.run("INSERT INTO tiny VALUES (?, ?)", key, `${number}`);
    for (const [table, rows] of Object.entries(work.children)) {
      const insert = `INSERT INTO ${table} VALUES (?, ?, ?, ?)`;
      for (const [number, [parent, code, title]] of rows.entries()) {
        await this.run(insert, newKey(number), parents[parent - 1], code, title);
      }
    }
    await this.run("COMMIT");
  }
}

async function cpuSeconds(action) {
  const start = process.cpuUsage();
  await action();
  const used = process.cpuUsage(start);
  return (used.user + used.system) / 1e6;
}

const keepAlive = setInterval(() => {}, 60_000); // Node.js would exit while only its compiler's threads have work
const library = await { "cr-sqlite": crSqlite, "sqlite-sync": sqliteSync }[work.library]();
clearInterval(keepAlive);
const plain = await Database.create(library, { synced: false });
const author = await Database.create(library, { synced: true });
const receiver = await Database.create(library, { synced: true });
await plain.fill(library.newKey);

const importSeconds = await cpuSeconds(() => author.fill(library.newKey));
const syncSeconds = await cpuSeconds(() => library.transfer(author, receiver, 0));
for (const [table, rows] of Object.entries(work.children)) {
  assert.equal(await receiver.value(`SELECT count(*) FROM ${table}`), rows.length);
}
const size = (await author.bytes()) / (await plain.bytes());

let liveSeconds = 0;
for (let number = 0; number < work.changes; number++) {
  const since = await author.value(library.version);
  await sleep(work.gap_s * 1000);
  liveSeconds += await cpuSeconds(async () => {
    await author.run(work.update, `title ${number}`, "0");
    await library.transfer(author, receiver, since);
  });
  assert.equal(await receiver.value("SELECT title FROM t0 WHERE code = '0'"), `title ${number}`);
}
console.log(JSON.stringify([importSeconds, syncSeconds, (1000 * liveSeconds) / work.changes, size]));
