// Writes a password into each place of a Compose file that may hold one, in valid and invalid values.
// It then deploys, changes and rolls back the stack on the real API, and searches all messages.

import t from 'tap'
import { labelsWhere } from '../../../../core/spec/label-table.ts'
import { fc } from '../../../support/fast-check.ts'
import { type Json, learnLevel, startCluster } from '../../api/api.ts'
import { run } from '../support/memory-io.ts'

const password = '7345162'
const urls = [`http://auth/?t=${password}`, `http://a:${password}@b`, `ftp://a/?t=${password}`]
const headers = [`X-Key: ${password}`, `X-Key=${password}`, `X-Key ${password}:x`]
const commands = [`dump -p${password}`, `a "${password}`, `${password}$ `, `$A-${password} a`]
const texts = [`https://a/${password}`, ...urls, ...headers, ...commands, `\${A:-${password}} '`]

/** Returns the settings of a service that has the value in one place. */
type Place = (value: string) => Json

const asLabel =
  (label: string, beside: object): Place =>
  (value) => ({ deploy: { labels: { ...beside, [label]: value } } })
const onHost = { 'skep.host': 'web.lan:80' }
const caddy = { caddy: 'web.lan', 'caddy.reverse_proxy': '{{upstreams 80}}' }
const traefik = {
  'traefik.enable': 'true',
  'traefik.http.routers.r.rule': 'Host(`web.lan`)',
  'traefik.http.routers.r.middlewares': 'm',
  'traefik.http.services.s.loadbalancer.server.port': '80',
}

const privateLabels = labelsWhere((row) => row.quoted !== 'always' && !row.isInternal)
const places: readonly Place[] = [
  (value) => ({ command: value, entrypoint: [value], healthcheck: { test: value } }),
  (value) => ({ environment: { KEY: value }, logging: { options: { token: value } } }),
  (value) => ({ environment: value, healthcheck: value, logging: value, labels: value }),
  (value) => ({ post_start: [{ command: value }], build: { args: value } }),
  ...[...privateLabels, 'own'].map((label) => asLabel(label, onHost)),
  ...['skep.backup.command', 'skep.backup.target'].flatMap((label): readonly Place[] => [
    (value) => ({ ...asLabel(label, {})(`${value}a`), labels: { [label]: value } }),
    (value) => ({ labels: { [label]: value } }),
  ]),
]

async function openCluster(proxy?: string) {
  const api = await startCluster()
  await learnLevel(api, 4)
  if (proxy) await api.backend.submit({ type: 'host-labels.set', proxy })
  let said = ''
  const agent = async (line: string, file = '') => {
    const files = { '/home/me/s.yml': file, 's.yml': file }
    const { out, err } = await run(['-H', `unix://${api.socket}`, ...line.split(' ')], { files })
    said += out + err
  }
  const deployText = (file: string) =>
    agent('stack deploy -d --resolve-image never -c s.yml app', file)
  const deploy = (settings: Json) => {
    const web = { image: 'web:1', volumes: ['data:/data'], ...settings }
    return deployText(JSON.stringify({ version: '3.8', services: { web }, volumes: { data: {} } }))
  }
  /** Closes the cluster, and returns the messages that it has printed, stored or logged. */
  const close = async (): Promise<string> => {
    await agent('audit --format json')
    const histories = api.backend
      .stale()
      .view.all('stack')
      .map(({ history }) => history)
    const overview = await api.json('GET', '/skep/overview')
    await api.close()
    return said + JSON.stringify([histories, overview, api.logged])
  }
  return { agent, deploy, deployText, close }
}

const leaksIn = (said: string) => said.match(new RegExp(`.{0,120}${password}`, 'g')) ?? []

t.test('no message about a deployment or a rollback contains a password', async (t) => {
  const orders = fc.sample(fc.shuffledSubarray(texts, { minLength: texts.length }), places.length)
  let all = ''
  for (const [at, place] of places.entries()) {
    const { agent, deploy, close } = await openCluster()
    for (const value of orders[at] ?? []) await deploy(place(value))
    await deploy({ deploy: { labels: onHost } })
    await agent('service rollback -d app_web')
    await deploy({ deploy: { labels: onHost } })
    await agent('stack rollback -d app 1')
    all += await close()
  }
  t.strictSame(leaksIn(all), [])
  for (const label of ['skep.backup.command', 'skep.host.forward-auth']) {
    for (const verb of ['changes', 'loses the label', 'keeps'])
      t.ok(all.includes(`${verb} ${label}`), `${verb} ${label}`)
  }
  for (const text of ['conflicts with another value', 'Args: changed', 'request-headers: header 1'])
    t.ok(all.includes(text), text)
})

t.test('no message about the labels of Traefik and Caddy contains a password', async (t) => {
  const middleware = 'traefik.http.middlewares.m'
  const rules = [`Header(\`K\` \`${password}\`)`, `Query(\`t\`, ${password})`]
  for (const [proxy, place, values] of [
    ['traefik', asLabel(`${middleware}.basicauth.users`, traefik), [password, `me:${password}`]],
    ['traefik', asLabel(`${middleware}.forwardauth.address`, traefik), urls],
    ['traefik', asLabel(`${middleware}.headers.customrequestheaders`, traefik), headers],
    ['traefik', asLabel('traefik.http.routers.r.rule', traefik), rules],
    ['caddy', asLabel('caddy.basicauth.me', caddy), [password]],
    ['caddy', asLabel('caddy.reverse_proxy', caddy), urls],
    ['caddy', asLabel('caddy.reverse_proxy.header_up', caddy), headers],
  ] as const) {
    const { deploy, close } = await openCluster(proxy)
    for (const value of values) await deploy(place(value))
    const said = await close()
    t.match(said, 'is not served')
    t.strictSame(leaksIn(said), [])
  }
})

t.test('no message about the YAML syntax of a value contains a password', async (t) => {
  const { deployText, close } = await openCluster()
  const start = 'services:\n  web:\n    image: web:1\n    environment:\n      '
  for (const key of ['KEY: ', '- KEY=', '- ', 'A: b\n      KEY=']) {
    for (const sign of ['', '0', '"a" ', '"\\x', ...'!*&|>@%[{}"\''])
      await deployText(`${start}${key}${sign}${password}\n    init: true\n`)
  }
  const said = await close()
  t.match(said, 'put the whole value in quotes')
  t.strictSame(leaksIn(said), [])
})
