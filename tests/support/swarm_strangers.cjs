// Hyperswarm peers that know a topic but are no members. Each sends junk, and prints `open` and `close`.
// Arguments: the folder of the hyperswarm package, the bootstrap node, the topic, the number of peers, and
// `datagrams` or `stream`.
const [folder, bootstrap, topic, count, junk] = process.argv.slice(2)
const Hyperswarm = require(folder)
const { randomBytes } = require('crypto')

for (let index = 0; index < Number(count); index++) {
  const swarm = new Hyperswarm({ bootstrap: [bootstrap] })
  swarm.on('connection', (connection, peer) => {
    peer.ban(true) // connect only once
    console.log('open')
    connection.on('error', () => {}).on('close', () => console.log('close')).resume()
    if (junk === 'stream') connection.write(randomBytes(100000))
    else for (let size = 0; size < 1400; size += 7) connection.trySend(randomBytes(size))
  })
  swarm.join(Buffer.from(topic, 'hex'), { server: false })
}
