// Forward datagrams between the node, on stdin and stdout, and the peers on one Hyperswarm topic.
// forwarder.py defines the frames.
'use strict'

const [DATAGRAM, START, TRUST, OPENED, CLOSED, STATE] = [0, 1, 2, 3, 4, 5]
const HEADER_BYTES = 7
const PIPE_BYTES = 1 << 20 // unread by the node, above which datagrams are dropped
const PROBATION_STREAM_BYTES = 4096 // the reliable stream carries only keep-alives
const HEARTBEAT_MS = 5000
const [FIRST_LOOKUP_MS, LAST_LOOKUP_MS] = [2000, 120000]
const STOP_MS = 1000

const tunnels = new Map() // number -> connection
const probation = new Map() // connection -> timer, oldest first, until a member has authenticated through it
const trusted = new Map() // site -> its one connection that is not on probation
const parent = process.ppid
let swarm, discovery, limits, lookupTimer
let lookupMs = FIRST_LOOKUP_MS
let lastNumber = 0
let input = Buffer.alloc(0)
const output = []

function send (kind, number, payload = Buffer.alloc(0)) {
  const header = Buffer.alloc(HEADER_BYTES, kind)
  header.writeUInt32BE(number, 1)
  header.writeUInt16BE(payload.length, 5)
  if (output.length === 0) setImmediate(() => process.stdout.write(Buffer.concat(output.splice(0))))
  output.push(header, payload)
}

function sendJson (kind, number, value) {
  send(kind, number, Buffer.from(JSON.stringify(value)))
}

function receive (chunk) {
  input = Buffer.concat([input, chunk])
  while (input.length >= HEADER_BYTES && input.length >= HEADER_BYTES + input.readUInt16BE(5)) {
    const payload = input.subarray(HEADER_BYTES, HEADER_BYTES + input.readUInt16BE(5))
    const connection = tunnels.get(input.readUInt32BE(1))
    if (input[0] === START) start(JSON.parse(payload))
    else if (input[0] === DATAGRAM && connection) connection.trySend(payload)
    else if (input[0] === TRUST && connection) trust(connection, payload.toString('hex'))
    input = input.subarray(HEADER_BYTES + payload.length)
  }
}

function start (options) {
  const Hyperswarm = require(options.package)
  limits = options.limits
  swarm = new Hyperswarm({ ...options.swarm, seed: Buffer.from(options.seed, 'hex') })
  swarm.on('connection', open)
  discovery = swarm.join(Buffer.from(options.topic, 'hex'))
  swarm.dht.on('ready', report)
  lookUp()
}

// Hyperswarm repeats a lookup only every ten minutes, so two devices that start together would miss each other.
async function lookUp () {
  await discovery.refresh()
  lookUpAfter(lookupMs)
}

function lookUpAfter (ms) {
  clearTimeout(lookupTimer)
  lookupTimer = setTimeout(lookUp, ms * (0.5 + Math.random() / 2))
  lookupMs = Math.min(2 * ms, LAST_LOOKUP_MS)
}

function report () {
  const online = swarm?.dht.bootstrapped ? swarm.dht.online !== false && swarm.dht.toArray().length > 0 : null
  sendJson(STATE, 0, { online, randomized: Boolean(swarm?.dht.randomized) })
}

function open (connection, peer) {
  const number = ++lastNumber
  let streamBytes = 0
  tunnels.set(number, connection)
  putOnProbation(connection)
  connection.on('error', () => {}) // 'close' follows
  connection.on('close', () => {
    tunnels.delete(number)
    if ([...trusted.values()].includes(connection)) lookUpAfter(FIRST_LOOKUP_MS)
    else peer.reconnect(false) // until a lookup finds it again
    endProbation(connection)
    send(CLOSED, number)
  })
  connection.on('message', (data) => {
    if (data.length <= limits.datagramBytes && process.stdout.writableLength < PIPE_BYTES) send(DATAGRAM, number, data)
  })
  connection.rawStream.on('data', (data) => {
    if (probation.has(connection) && (streamBytes += data.length) > PROBATION_STREAM_BYTES) connection.destroy()
  })
  connection.resume()
  sendJson(OPENED, number, [connection.rawStream.remoteHost, connection.rawStream.remotePort, connection.isInitiator])
}

function putOnProbation (connection) {
  if (probation.size >= limits.probationTunnels) {
    const [oldest] = probation.keys()
    endProbation(oldest)
    oldest.destroy()
  }
  probation.set(connection, setTimeout(() => connection.destroy(), limits.probationMs))
}

function endProbation (connection) {
  clearTimeout(probation.get(connection))
  probation.delete(connection)
}

function trust (connection, site) {
  const previous = trusted.get(site)
  trusted.set(site, connection)
  endProbation(connection)
  if (previous && previous !== connection && !previous.destroyed) putOnProbation(previous)
}

// Leave the DHT if that is quick, so that peers do not keep dialing this process.
function stop () {
  setTimeout(process.exit, STOP_MS)
  Promise.resolve(swarm?.destroy()).finally(process.exit)
}

process.stdin.on('data', receive).on('close', stop)
process.stdout.on('error', stop)
process.on('uncaughtException', (error) => {
  sendJson(STATE, 0, { error: String(error).split('\n')[0].slice(0, 200) })
  setImmediate(stop)
})
// A fork of the node can hold stdin open after the node has died.
setInterval(() => (process.ppid === parent ? report() : stop()), HEARTBEAT_MS)
