// Opens a site that is configured by one label in Chromium. The browser must report a secure
// connection on all five nodes, before and after the loss of the manager that ordered the
// certificate. Pebble's root is imported as a user would import it, and no certificate errors are
// ignored.

import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { run } from '../../../scripts/process.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { startPebble } from '../../support/web/pebble.ts'
import type { Visit } from '../support/browser.program.ts'
import { formCluster } from '../support/cluster.ts'

const name = 'shop.example'
const lab = await openLab({ hosts: 5 })
t.teardown(() => lab.close())
const pebble = await startPebble(lab)
const cluster = await formCluster(lab, {
  managers: 3,
  workers: 2,
  initFlags: ['--acme', pebble.directoryUrl],
  agents: () => ({ env: pebble.env }),
})
const addresses = lab.hosts.map(({ address }) => address)
await pebble.setAddresses(name, addresses)

let browsers = 0

/**
 * Opens the site once on each of the nodes in a new browser. The browser cannot resolve any other
 * name.
 */
async function visit(nodes: readonly string[], root?: string): Promise<readonly Visit[]> {
  const home = join(lab.directory, `browser-${++browsers}`)
  if (root !== undefined) await trust(home, root)
  mkdirSync(home, { recursive: true })
  // Chromium maps a name and port to one address, so each node gets its own port, as with port
  // forwarding on a router.
  const rules = nodes.map((address, at) => `MAP ${name}:${4431 + at} ${address}:443`)
  const urls = nodes.map((_, at) => `https://${name}:${4431 + at}/`)
  const browser = lab.startOnSwitch(`browser-${browsers}`, [
    ...[process.execPath, join(import.meta.dirname, '../support/browser.program.ts'), home],
    ...[`--host-resolver-rules=${[...rules, 'MAP * ~NOTFOUND'].join(',')}`, ...urls],
  ])
  try {
    const what = { what: 'visits', timeoutMs: 180_000, describe: () => browser.log() }
    const lines = await waitFor(what, () => {
      const seen = browser.log().match(/^\{.*\}$/gm) ?? []
      return seen.length >= urls.length ? seen : undefined
    })
    return lines.slice(0, urls.length).map((line) => JSON.parse(line) as Visit)
  } finally {
    await browser.stop()
  }
}

/**
 * Adds the root certificate to the browser's trust store, like "Import" in the browser's settings.
 */
async function trust(home: string, root: string): Promise<void> {
  const directory = join(home, '.pki/nssdb')
  mkdirSync(directory, { recursive: true })
  for (const words of [
    ['-N', '--empty-password'],
    ['-A', '-n', 'root', '-t', 'C,,', '-i', root],
  ]) {
    const ended = await run('certutil', ['-d', `sql:${directory}`, ...words], { timeoutMs: 60_000 })
    if (ended.code !== 0) throw new Error(`certutil ${words.join(' ')}: ${ended.stderr}`)
  }
}

function secureOn(nodes: readonly string[]): readonly object[] {
  return nodes.map((address) => ({
    text: /version 1\.0 on /,
    padlock: { state: /^secure$/, issuer: /^Pebble/, names: [name], address, protocol: 'h2' },
  }))
}

/**
 * Waits until each node serves the site. Nodes learn about a new certificate, or about the loss of
 * another node's tasks, shortly after the managers.
 */
async function awaitServed(nodes: readonly string[]): Promise<void> {
  for (const address of nodes) {
    const curl = ['curl', '-fsS', '--noproxy', '*', '--cacert', pebble.rootPath]
    let said = ''
    const what = { what: `site on ${address}`, timeoutMs: 60_000, describe: () => said }
    await waitFor(what, async () => {
      const words = [...curl, '--resolve', `${name}:443:${address}`, `https://${name}/`]
      const { code, stderr } = await lab.runOnSwitch(words)
      said = stderr
      return code === 0
    })
  }
}

t.test('a browser that trusts the CA shows a secure connection on every node', async (t) => {
  const { stdout, stderr } = await cluster.cli(
    ...([1, 'service', 'create', '--name', 'shop', '--label', `skep.host=${name}`] as const),
    ...['--replicas', '3', '--no-resolve-image', 'nigelpoulton/ddd-web:1.0'],
  )
  t.match(stdout, /converged\nhttps:\/\/shop\.example: certificate until \d{4}-\d\d-\d\d\n$/)
  t.match(stderr, /accepts its terms of service/)
  await awaitServed(addresses)
  t.match(await visit(addresses, pebble.rootPath), secureOn(addresses))
  t.match(
    await visit(addresses.slice(0, 1)),
    [{ error: 'ERR_CERT_AUTHORITY_INVALID' }],
    'a browser without the root rejects the certificate',
  )
})

t.test(
  'the remaining nodes stay secure after the manager that ordered the certificate dies',
  async (t) => {
    const orderer = await cluster.must(0, 'host', 'inspect', '-f', '{{.Certificate.Manager}}', name)
    const place = lab.hosts.findIndex((host) => host.name === orderer)
    await lab.host(place).powerOff()
    await cluster.awaitNodes(
      (lines) => lines.some(({ hostname, status }) => hostname === orderer && status === 'Down'),
      { index: place === 0 ? 1 : 0 },
    )
    const left = addresses.toSpliced(place, 1)
    await awaitServed(left)
    t.match(await visit(left, pebble.rootPath), secureOn(left))
    t.equal(pebble.countOrders(), 1, 'no second certificate was ordered')
  },
)
