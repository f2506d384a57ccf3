// Tests which services and objects --service deploys, and that their specs do not depend on it.

import t, { type Test } from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'
import { changesOf, stackRoutes } from '../support/stack-server.ts'

async function open(t: Test) {
  const server = await startApiServer({ 'GET /tasks': () => ({ body: [] }), ...stackRoutes() })
  t.teardown(server.close)
  const stack = (line: string, text: string) =>
    run(['-H', server.host, 'stack', ...line.split(' ')], {
      files: { 'compose.yaml': text, '/home/me/compose.yaml': text },
      env: { COMPOSE_PROJECT_NAME: 'shop' },
    })
  const creations = () => changesOf(server.requests.filter(({ path }) => path.endsWith('/create')))
  return { stack, creations }
}

function created({ out }: { readonly out: string }): string {
  return (out.match(/(?<=^Creating \w+ shop_).*/gm) ?? []).toSorted().join(' ')
}

const project = `services:
  db: {image: a, volumes: [one:/one, two:/two], networks: {lan: {ipv4_address: 10.9.0.5}}}
  migrate: {image: a, links: [db], configs: [schema]}
  web:
    image: a
    depends_on: {migrate: {condition: service_completed_successfully}, extra: {required: false}}
    networks: {lan: {ipv4_address: 10.9.0.6}}
  dump: {image: a, volumes_from: [db]}
  vpn: {image: a, container_name: tunnel}
  side: {image: a, network_mode: "service:vpn"}
  named: {image: a, network_mode: "container:tunnel"}
  shell: {image: a, profiles: [tools], depends_on: [helper]}
  helper: {image: a, profiles: [tools]}
  extra: {image: a, profiles: [tools]}
networks: {lan: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}
volumes: {one: {}, two: {}}
configs: {schema: {content: a}, unused: {content: b}}
`

t.test('a selection creates what it needs, exactly as a full deployment does', async (t) => {
  const full = await open(t)
  await full.stack('up --profile tools', project.replace(', extra: {required: false}', ''))
  for (const [name, wanted] of Object.entries({
    db: 'db lan',
    migrate: 'db default lan migrate schema',
    web: 'db default lan migrate schema web',
    dump: 'db default dump lan',
    side: 'default side vpn',
    named: 'default named vpn',
    shell: 'default helper shell',
    'db --service vpn': 'db default lan vpn',
  })) {
    const { stack, creations } = await open(t)
    const result = await stack(`up --service ${name}`, project)
    t.equal(created(result), wanted, `${name} ${result.err}`)
    t.same(
      creations().filter((each) => !full.creations().includes(each)),
      [],
      name,
    )
  }
})

t.test('a fault blocks only a deployment that selects its service', async (t) => {
  for (const fault of [
    'env_file: none.env',
    'secrets: [lost]',
    'pid: "service:web"',
    'volumes_from: [web]',
    'networks: [odd]',
    'ports: ["80:80"]',
    'security_opt: ["seccomp:none.json"]',
  ]) {
    const { stack } = await open(t)
    const text = `services: {web: {image: a, ports: ["80:80"]}, bad: {image: a, ${fault}}}
secrets: {lost: {file: none}}
networks: {odd: {driver: ipvlan}}`
    t.equal((await stack('up --service bad --service web', text)).exitCode, 1, fault)
    t.equal(created(await stack('up --service web', text)), 'default web', fault)
  }
})

t.test('--prune removes only the services that have left the files', async (t) => {
  const { stack } = await open(t)
  await stack('up', 'services: {web: {image: a}, db: {image: a}, old: {image: a}}')
  const next = 'services: {web: {image: b}, db: {image: b}}'
  for (const verb of ['config', 'diff'])
    t.match((await stack(`${verb} --service web`, next)).out, /^(?!.*db).*web/s)
  t.equal(
    (await stack('up --remove-orphans --service web', next)).out,
    'Removing service shop_old\nUpdating service shop_web (id: shop_web-id)\n',
  )
})

t.test('a selection keeps the secrets that its labels name', async (t) => {
  const { stack } = await open(t)
  const text = `services: {db: {image: a, volumes: [data:/data]}}
volumes: {data: {labels: {skep.backup.target: "secret:store"}}}
secrets: {store: {file: store.txt}, other: {file: other.txt}}`
  const { out } = await stack('config --rules swarm --no-consistency --service db', text)
  t.same(out.match(/\w+\.txt/g), ['store.txt'])
})

t.test('a selection may share a volume, but not take it from a running service', async (t) => {
  const { stack } = await open(t)
  const file = (a: string, b: string): string =>
    `services: {a: {image: a, volumes: [${a}]}, b: {image: a, volumes: [${b}]}}\nvolumes: {data: {}}`
  await stack('up', file('data:/data', ''))
  t.match(await stack('up --service b', file('', 'data:/data')), {
    exitCode: 1,
    err: /second writer.*add --service a/,
  })
  t.equal((await stack('up --service b', file('data:/data', 'data:/data'))).exitCode, 0)
})

t.test('wrong names lead to the flag and to the known services', async (t) => {
  const { stack } = await open(t)
  const text = 'services: {web: {image: a}, db: {image: a, profiles: [p]}}'
  t.match(await stack('up --service toString', text), { exitCode: 1, err: 'services are db, web' })
  t.match(await stack('up web db', text), { exitCode: 1, err: 'repeat --service NAME' })
  t.match(await stack('up -f compose.yaml db', text), {
    out: 'Creating service db_web',
    err: /creates a new stack db.*--service db/,
  })
  t.notMatch((await stack('up db', text)).err, '--service')
})
