// Tests the ACME client against Pebble on loopback. A small web server responds to challenges in
// the same way as a node.

import { randomBytes, X509Certificate } from 'node:crypto'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { systemClock } from '../../../agent/base/clock.ts'
import { AcmeClient } from '../../../agent/certificates/acme-client.ts'
import type { AuthorityHttp } from '../../../agent/certificates/authority-http.ts'
import { thumbprintOf } from '../../../agent/certificates/jws.ts'
import { makeP256Key } from '../../../net/secure/crypto.ts'
import { parsePem } from '../../../net/secure/der.ts'
import { useOwnPrograms } from '../../../scripts/lab/packages.ts'
import { run } from '../../../scripts/process.ts'
import { Daemon } from '../../support/daemon.ts'
import { never, openClient, registerAccount } from '../../support/web/acme-client.ts'
import { type Pebble, type PebbleOptions, startPebble } from '../../support/web/pebble.ts'

useOwnPrograms()

/** Returns a loopback address that is unique to this test process. */
const own = (last: number): string =>
  `127.${1 + (process.pid % 251)}.${(process.pid >> 8) % 256}.${last}`
const [nodeAddress, closedAddress] = [own(10), own(11)]
const key = makeP256Key()

const node = createServer(({ url = '', headers }, response) => {
  if (headers.host?.startsWith('wrong.') === true) response.writeHead(404).end()
  else response.end(`${url.split('/').at(-1)}.${thumbprintOf(key)}`)
})
await new Promise<void>((resolve) => node.listen(0, nodeAddress, resolve))
t.teardown(() => node.close().closeAllConnections())

async function start(
  options: PebbleOptions,
): Promise<{ pebble: Pebble; client: AcmeClient; http: AuthorityHttp }> {
  const directory = mkdtempSync(join(tmpdir(), 'skep-pebble-'))
  t.teardown(() => rmSync(directory, { recursive: true, force: true }))
  const pebble = await startPebble(
    {
      directory,
      startOnSwitch: (name, command) =>
        new Daemon({
          name,
          enter: [],
          command,
          isForked: false,
          logPath: join(directory, `${name}.log`),
        }),
      runOnSwitch: ([program = '', ...words]) => run(program, words, { timeoutMs: 30_000 }),
    },
    { dnsPort: 8_053, httpPort: (node.address() as AddressInfo).port, ...options },
  )
  t.teardown(() => pebble.stop())
  const root = readFileSync(pebble.trustPath, 'utf8')
  return { pebble, ...openClient(t, { directoryUrl: pebble.directoryUrl, root }) }
}

// Pebble rejects a third of all nonces in every test that uses this instance.
const { pebble, client, http } = await start({ address: own(1), refusedNonces: 33 })
const customer = await registerAccount(client, key)
await pebble.setAddresses('shop.example', [nodeAddress])

t.test("a host name gets a certificate chain that verifies against the CA's root", async (t) => {
  const tokens: string[] = []
  const prepare = async (token: string): Promise<void> => {
    t.notMatch(pebble.log(), token, 'the ACME server has not validated the challenge yet')
    tokens.push(token)
  }
  const order = await customer.order('shop.example', { profile: 'shortlived', replaces: 'a.b' })
  const issued = await customer.complete('shop.example', order, { prepare })
  const [site, between] = parsePem(issued.chain).map(
    ({ bytes }) => new X509Certificate(bytes ?? ''),
  )
  t.equal(site?.checkHost('shop.example'), 'shop.example')
  t.ok(between && site?.verify(between.publicKey))
  t.ok(between?.verify(new X509Certificate(readFileSync(pebble.rootPath)).publicKey))
  t.equal(issued.notAfterMs, site?.validToDate.getTime())
  t.equal(tokens.length, 1)
  t.match(pebble.log(), tokens[0])
  t.equal(
    await client.renewalAdvice(issued.renewalId ?? '', never),
    undefined,
    'Pebble suggests no renewal window',
  )
})

t.test('an IP address gets a certificate (RFC 8738)', async (t) => {
  const order = await customer.order(nodeAddress, { identifier: 'ip', profile: 'shortlived' })
  const { chain } = await customer.complete(nodeAddress, order)
  t.equal(new X509Certificate(chain).checkIP(nodeAddress), nodeAddress)
})

t.test('a key that is registered again has the same account', async (t) => {
  t.equal(await client.register({ key }, never), customer.account.url)
})

t.test('an order can be resumed after any request of the previous client', async (t) => {
  const { directoryUrl } = pebble
  for (let last = 1, isDone = false; !isDone; last++) {
    const name = `step${last}.example`
    await pebble.setAddresses(name, [nodeAddress])
    const order = await customer.order(name)
    const ordersBefore = pebble.countOrders()
    let taken = 0
    const send: AuthorityHttp['send'] = async (url, asked) => {
      const answer = await http.send(url, asked)
      if (asked.method === 'POST' && answer.status < 300 && ++taken === last)
        throw new Error('dead')
      return answer
    }
    const dying = new AcmeClient({ directoryUrl, http: { send }, clock: systemClock })
    const first = await customer.complete(name, order, { client: dying }).catch((error: Error) => {
      if (error.message !== 'dead') throw error
    })
    const issued = await customer.complete(name, order)
    t.same([issued.names, pebble.countOrders()], [[name], ordersBefore], `after request ${last}`)
    isDone = first !== undefined
  }
})

t.test('two clients that complete one order concurrently both get the certificate', async (t) => {
  const order = await customer.order('shop.example')
  const [one, other] = await Promise.all([1, 2].map(() => customer.complete('shop.example', order)))
  t.same(one?.names, ['shop.example'])
  t.same(other?.names, ['shop.example'])
})

t.test(
  "a failed challenge returns the ACME server's explanation, also when it is resumed",
  async (t) => {
    await pebble.setAddresses('wrong.example', [nodeAddress])
    await pebble.setAddresses('closed.example', [closedAddress])
    const cases = [
      ['wrong.example', 'unauthorized', /returned 404$/],
      ['closed.example', 'connection', /connection refused/],
      ['nowhere.example', 'connection', /could not resolve/],
    ] as const
    for (const [name, problem, detail] of cases) {
      const order = await customer.order(name)
      const failure = { isOfChallenge: true, fault: { type: 'problem', problem, detail } }
      await t.rejects(customer.complete(name, order), failure)
      await t.rejects(customer.complete(name, order), failure)
    }
  },
)

t.test('an order or account that is unknown to the ACME server is reported as such', async (t) => {
  const order = await customer.order('shop.example')
  await t.rejects(customer.complete('shop.example', { ...order, url: `${order.url}x` }), {
    fault: { type: 'order-lost' },
  })
  const account = { key, url: `${customer.account.url}99` }
  await t.rejects(customer.order('shop.example', { account }), {
    fault: { problem: 'accountDoesNotExist' },
  })
})

t.test(
  'an ACME server that requires an external account accepts only the correct key',
  async (t) => {
    const binding = { keyId: 'kid-1', key: randomBytes(32).toString('base64url') }
    const { client } = await start({ address: own(2), bindings: { [binding.keyId]: binding.key } })
    await t.rejects(client.register({ key }, never), {
      fault: { problem: 'externalAccountRequired' },
    })
    const wrong = { ...binding, key: randomBytes(32).toString('base64url') }
    await t.rejects(client.register({ key, binding: wrong }, never), {
      fault: { problem: 'unauthorized' },
    })
    t.match(await client.register({ key, binding }, never), /^https:.*my-account/)
  },
)
