// A private DHT. Arguments: the folder of the hyperswarm package, a port, and one address for each node.
const [folder, port, first, ...others] = process.argv.slice(2)
const DHT = require(require.resolve('hyperdht', { paths: [folder] }))

async function main () {
  await DHT.bootstrapper(Number(port), first).fullyBootstrapped()
  for (const host of others) {
    await new DHT({ bootstrap: [`${first}:${port}`], host, ephemeral: false, firewalled: false }).fullyBootstrapped()
  }
  console.log('ready')
}
main()
