// Tests the translation of `network_mode`, `pid`, `ipc`, `uts`, `cgroup` and `userns_mode`.

import t from 'tap'
import { findStackProblems, trialService } from '../../../core/compose/check.ts'
import type { ComposeFile } from '../../../core/compose/compose-file.ts'
import { readComposeFile } from '../../../core/compose/read.ts'
import type { StackRules } from '../../../core/compose/rules.ts'
import { namespaceWarnings, withOwnersLast } from '../../../core/compose/service/namespaces.ts'
import { stackNetworks } from '../../../core/compose/stack.ts'
import { parseServiceSpec } from '../../../core/spec/service-json.ts'

function stackOf(app: object, rules: StackRules = 'compose', vpn = {}) {
  const services = {
    vpn: { image: 'a', container_name: 'gluetun', network_mode: 'bridge', ...vpn },
    middle: { image: 'a', network_mode: 'service:vpn' },
    app: { image: 'a', ...app },
  }
  const file: ComposeFile = { ...readComposeFile({ services }, {}).file, rules }
  return { stack: 's', file, data: () => '' }
}

function summaryOf(app: object, rules?: StackRules): string {
  const { task, labels, endpoint } = parseServiceSpec(trialService('app', stackOf(app, rules)))
  const ports = (endpoint?.ports ?? []).map(({ targetPort }) => targetPort)
  const own = [labels['skep.network-of'], labels['skep.namespaces']]
  return [...task.networks.map(({ target }) => target), ...own, ...ports].filter(Boolean).join(' ')
}

const ports = ['80:80']
const everything = { pid: 'host', ipc: 'host', uts: 'host', cgroup: 'host', userns_mode: 'host' }

t.test('each mode becomes a network and labels', async (t) => {
  for (const [app, want] of [
    [{ network_mode: 'host', ports }, 'host'],
    [{ network_mode: 'none', ports }, 'none'],
    [{ network_mode: 'bridge', ports }, 'bridge 80'],
    [{ network_mode: 'default' }, 'bridge'],
    [{ network_mode: '', pid: '', ipc: 'shareable' }, 's_default'],
    [{ network_mode: 'service:vpn', expose: ['80'] }, 'none s_vpn'],
    [{ network_mode: 'container:gluetun' }, 'none s_vpn'],
    [{ network_mode: 'service:middle' }, 'none s_vpn'],
    [everything, 's_default pid:host,ipc:host,uts:host,cgroup:host,user:host'],
    [{ cgroup: 'private' }, 's_default cgroup:private'],
  ] as const) {
    t.equal(summaryOf(app), want)
    t.strictSame([...findStackProblems(stackOf(app))], [])
  }
})

t.test('what cannot work is rejected at its key, with a remedy', async (t) => {
  const guest = { network_mode: 'service:vpn' }
  for (const [app, key, message] of [
    [{ network_mode: 'service:gone' }, 'network_mode', /no service "gone".*add the service/],
    [{ network_mode: 'container:other' }, 'network_mode', /container_name "other"; add/],
    [{ network_mode: 'service:app' }, 'network_mode', /app -> app is circular/],
    [{ network_mode: 'macvlan0' }, 'network_mode', /list the network in "networks"/],
    [{ network_mode: 'host', networks: ['default'] }, 'network_mode', /remove one of the two/],
    [{ ...guest, ports }, 'ports', /move the setting to that service/],
    [{ ...guest, dns: '9.9.9.9' }, 'dns', /move the setting to that service/],
    [{ pid: 'service:vpn' }, 'pid', /set "pid: host" on both/],
    [{ ipc: 'none' }, 'ipc', /use host or private or shareable/],
  ] as const) {
    t.match([...findStackProblems(stackOf(app))], [{ place: ['services', 'app', key], message }])
  }
  t.match(
    [...findStackProblems(stackOf({ uts: 'host', hostname: 'a' }))],
    [{ message: /remove the hostname/ }],
  )
})

t.test("under Swarm's rules, each key only causes a warning", async (t) => {
  const app = { network_mode: 'service:gone', ...everything, ports }
  t.equal(summaryOf(app, 'swarm'), 's_default 80')
  const own = namespaceWarnings(stackOf(app, 'swarm').file).filter(
    ({ place }) => place[1] === 'app',
  )
  t.strictSame(
    own.map(({ place }) => place[2]),
    ['network_mode', ...Object.keys(everything)],
  )
  t.match(own[0]?.message, /deploy with --rules compose/)
})

t.test('discarded ports cause a warning, and no unused network is created', async (t) => {
  const { file } = stackOf({ network_mode: 'host', ports })
  t.match(namespaceWarnings(file), [{ place: ['services', 'app', 'ports'] }])
  t.strictSame(stackNetworks('s', file), { external: [], own: [] })
})

t.test('a new service is created after the services that join its network', async (t) => {
  const { file } = stackOf({})
  const keys = ['vpn', 'middle', 'app']
  t.strictSame(
    withOwnersLast(keys, file, () => true),
    ['middle', 'app', 'vpn'],
  )
  t.strictSame(
    withOwnersLast(keys, file, () => false),
    keys,
  )
})

t.test('a service cannot depend on a service that joins its network', async (t) => {
  const stack = stackOf({ network_mode: 'service:vpn' }, 'compose', { depends_on: ['app'] })
  t.match([...findStackProblems(stack)], [{ message: /remove app from the depends_on of vpn/ }])
})
