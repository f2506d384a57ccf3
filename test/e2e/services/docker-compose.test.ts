// Runs the projects in fixtures/projects under the real Docker Compose and on two Skep clusters, one
// for each runtime, and compares what the containers and other machines observe. Each comparison
// also states what Compose must show, so that it cannot pass because all sites fail in the same way.

import { cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { type ProcessResult, run } from '../../../scripts/process.ts'
import { agentCommand } from '../../support/agent.ts'
import { type ImagePlan, shellImage } from '../../support/images/images.ts'
import { prepareSsh } from '../../support/ssh.ts'
import { waitFor } from '../../support/wait.ts'
import { openSitesLab, projectsDirectory, type Site, startSites } from '../support/compose-sites.ts'

/** The time that an observation may take to become true on a busy machine. */
const settleTimeoutMs = 120_000
/** The same limit after one observation has timed out, so that a broken agent fails quickly. */
const laterTimeoutMs = 5_000

function scriptImage(name: string, script: string): ImagePlan {
  const files = [{ path: 'start', mode: 0o755, content: `#!/bin/sh\n${script}\n` }]
  return { name: `localhost/${name}`, tag: '1', entrypoint: ['/start'], command: [], files }
}

const images = [
  shellImage('localhost/shell'),
  // The arguments are the text of the page, and the address or port to listen on.
  scriptImage(
    'server',
    `echo "$1" >/www/index.html
    trap 'exit 0' TERM
    httpd -f -vv -p "\${2:-80}" -h /www 2>/tmp/requests & wait $!`,
  ),
  // The arguments are the name to report to the counter, and the exit status.
  scriptImage(
    'reporter',
    `report() { wget -qO- "http://counter/ran/$1" 2>&1 | grep -q 404; }
    until nc -w 2 counter 80 -e true && report "$1"; do sleep 0.5; done
    exit "$2"`,
  ),
  scriptImage('wrapped', 'touch /tmp/wrapped; exec "$@"'),
]

/** A CDI specification that presents the device /dev/zero as a GPU. */
const cdiSpecification = {
  cdiVersion: '0.5.0',
  kind: 'example.com/gpu',
  devices: [
    {
      name: '0',
      containerEdits: {
        env: ['VISIBLE_GPUS=0'],
        deviceNodes: [{ path: '/dev/gpu0', hostPath: '/dev/zero' }],
        mounts: [
          { hostPath: '/etc/cdi/driver', containerPath: '/lib/driver', options: ['ro', 'bind'] },
        ],
      },
    },
  ],
}

const lab = await openSitesLab()
t.teardown(() => lab.close())
// Only the last host of each site has the GPU.
for (const host of [0, 2, 4].map((index) => lab.host(index))) {
  mkdirSync(host.pathOf('/etc/cdi'), { recursive: true })
  writeFileSync(host.pathOf('/etc/cdi/gpu.json'), JSON.stringify(cdiSpecification))
  writeFileSync(host.pathOf('/etc/cdi/driver'), 'driver 1.0\n')
}
const { reference, clusters } = await startSites(lab, images)
const sites = [reference, ...clusters]

const projects: Readonly<Record<string, readonly string[]>> = {
  'one-shots': [],
  names: [],
  variables: [],
  settings: ['--env-file', 'production.env'],
  entrypoints: [],
  namespaces: [],
  ports: [],
  files: [],
  volumes: [],
  hardware: [],
}

const deployments = await Promise.all(
  sites.map(async (site) => {
    const results = new Map<string, ProcessResult>()
    for (const [project, flags] of Object.entries(projects)) {
      site.copy(project)
      results.set(project, await site.deploy(project, flags))
    }
    return { site, results }
  }),
)
let hasTimedOut = false

type Observe = (site: Site) => Promise<string>

/** Repeats an observation until it is the expected text, and returns the last observation. */
async function settle(site: Site, observe: Observe, expected: string | RegExp): Promise<string> {
  let last = ''
  const timeoutMs = hasTimedOut ? laterTimeoutMs : settleTimeoutMs
  await waitFor({ what: 'expected observation', timeoutMs, everyMs: 300 }, async () => {
    last = await observe(site).catch(String)
    return typeof expected === 'string' ? last === expected : expected.test(last)
  }).catch(() => {
    hasTimedOut = true // The caller's assertion shows the difference.
  })
  return last
}

/** Checks that Compose shows the expected text, and that both clusters show exactly the same. */
async function compare(
  t: Test,
  claim: string,
  expected: string | RegExp,
  observe: Observe,
): Promise<void> {
  const wanted = await settle(reference, observe, expected)
  if (typeof expected === 'string') t.equal(wanted, expected, `${reference.name}: ${claim}`)
  else t.match(wanted, expected, `${reference.name}: ${claim}`)
  for (const site of clusters) {
    t.equal(await settle(site, observe, wanted), wanted, `${site.name}: ${claim}`)
  }
}

/** Returns an observation that runs a script in the container of a service. */
function inside(stack: string, service: string, script: string): Observe {
  return async (site) => (await site.container(stack, service)).shell(script)
}

/** Returns a script that prints one line for each host name: the page on port 80, or "-". */
function pagesOf(...names: readonly string[]): string {
  return `for name in ${names.join(' ')}; do timeout 3 wget -qO- $name 2>/dev/null || echo -; done`
}

function curl(address: string, port: number): readonly string[] {
  return ['curl', '--silent', '--max-time', '3', `http://${address}:${port}`]
}

function pageOf({ stdout }: ProcessResult): string {
  return stdout.trim() || '-'
}

const environment = 'tr "\\0" "\\n" </proc/1/environ | grep -v ^HOSTNAME= | sort'

t.test('each project deploys from its directory, and Skep says which rules it chose', async (t) => {
  for (const { site, results } of deployments) {
    for (const [project, { code, stdout, stderr }] of results) {
      t.equal(code, 0, `${site.name}: ${project} deploys`, { stderr })
      if (site.isSkep)
        t.match(stdout + stderr, /Compose's rules/, `${site.name}: ${project} names its rules`)
    }
  }
})

t.test('variables, env files and override files give the same environment', async (t) => {
  await compare(
    t,
    'all forms of substitution work, and braces are text',
    /^NESTED_TWICE=abbeecd$.*^TOPIC=gw\/\{\{ \.GatewayID \}\}\/up$/ms,
    inside('variables', 'substituted', environment),
  )
  await compare(
    t,
    'comments, quotes and variables in env files are interpreted',
    /^CLIENT_PASSWORD=open sesame$.*^DB_PASSWORD=open sesame$.*^PASSWORD=secret$/ms,
    inside('variables', 'from-files', environment),
  )
  await compare(
    t,
    'the override file is merged',
    'base override\nwritable\n2',
    inside(
      'variables',
      'merged',
      'echo $KEPT $REPLACED; touch /file && echo writable; grep -c example /etc/hosts',
    ),
  )
  await compare(t, 'a service of an inactive profile does not run', '0', async (site) =>
    String((await site.containers('variables', 'optional')).length),
  )
  await compare(
    t,
    '--env-file replaces .env, also for the name of the project',
    'north-shop production unset',
    inside('north-shop', 'app', 'echo $PROJECT $STAGE $ONLY_IN_DEFAULT_FILE'),
  )
})

t.test("an empty entrypoint clears the image's entrypoint", async (t) => {
  const script = 'cat /proc/1/comm; ls /tmp'
  await compare(t, 'it runs by default', 'sleep\nwrapped', inside('entrypoints', 'kept', script))
  for (const service of ['empty-list', 'empty-string']) {
    await compare(t, `${service} clears it`, 'sleep', inside('entrypoints', service, script))
  }
})

t.test('the same names and addresses lead to the same containers', async (t) => {
  await compare(
    t,
    'the service name, container_name, hostname and link alias resolve',
    'db\ndb\ndb\ndb',
    inside('names', 'app', pagesOf('db', 'shop-postgres', 'dbhost', 'database')),
  )
  await compare(
    t,
    "a container's default name resolves",
    'store',
    inside('names', 'app', pagesOf('names-store-1')),
  )
  await compare(
    t,
    'a long name resolves',
    'long',
    inside(
      'names',
      'app',
      pagesOf('a-service-whose-name-is-too-long-together-with-its-stack-name'),
    ),
  )
  await compare(t, 'hostname is set', 'dbhost', inside('names', 'db', 'hostname'))
  await compare(
    t,
    'a name with a dot, an alias and a static address lead to the service',
    'search\nsearch\nsearch',
    inside('names', 'app', pagesOf('search.main', 'finder', '172.29.7.53')),
  )
  await compare(
    t,
    'the container itself has the static address',
    '172.29.7.53/24',
    inside('names', 'search.main', 'ip -4 -o address | grep -o "172.29.7.[0-9]*/24"'),
  )
  await compare(
    t,
    'a service can listen on its own name, and pass a health check that uses the name',
    'store',
    inside('names', 'app', pagesOf('store')),
  )
  await compare(
    t,
    'a service on another network is unreachable',
    'store\n-',
    inside('names', 'db', pagesOf('store', 'finder')),
  )
})

t.test('a container that fails its health check keeps serving', async (t) => {
  const checks = inside('names', 'sick', 'head -n 5 /tmp/checks | wc -l')
  await compare(t, 'the container survives five failed checks', '5', checks)
  await compare(t, 'its name still resolves', 'sick', inside('names', 'app', pagesOf('sick')))
})

t.test('containers share the same namespaces', async (t) => {
  const script = 'for kind in net pid uts; do readlink /proc/self/ns/$kind; done'
  const sharing =
    (service: string): Observe =>
    async (site) => {
      const container = await site.container('namespaces', service)
      const ofHost = (await container.host.run(['sh', '-c', script])).stdout.split('\n')
      const ofVpn = (await inside('namespaces', 'vpn', script)(site)).split('\n')
      const owner = (link: string): string =>
        ofHost.includes(link) ? 'host' : ofVpn.includes(link) ? 'vpn' : 'own'
      return (await container.shell(script)).replace(
        /(\w+):\[\d+\]/g,
        (link, kind) => `${kind} ${owner(link)}`,
      )
    }
  await compare(t, 'network_mode: host', 'net host\npid own\nuts own', sharing('hub'))
  await compare(t, 'network_mode: service:vpn', 'net vpn\npid own\nuts own', sharing('torrent'))
  await compare(t, 'pid: host and uts: host', 'net own\npid host\nuts host', sharing('monitor'))
  await compare(
    t,
    'network_mode: none leaves only the loopback interface',
    'lo\n-',
    inside('namespaces', 'offline', `ip -4 -o address | cut -d" " -f2; ${pagesOf('vpn')}`),
  )
  await compare(t, 'another machine reaches a server on the host network', 'hub', async (site) => {
    const { host } = await site.container('namespaces', 'hub')
    return pageOf(await lab.runOnSwitch(curl(host.address, 8123)))
  })
  await compare(t, "the owner's port leads to the guest of a network", 'torrent', async (site) =>
    pageOf(await lab.runOnSwitch(curl(site.first.host.address, 9091))),
  )
  await compare(
    t,
    'the guest of a network resolves the names of that network',
    'vpn\nvpn',
    inside('namespaces', 'torrent', pagesOf('127.0.0.1', 'vpn')),
  )
})

t.test('a port that is bound to an address listens only on that address', async (t) => {
  // The columns are two loopback addresses on the machine itself, the machine's address as seen
  // from another machine, and the other addresses of the site as seen from another machine.
  const reach =
    (port: number): Observe =>
    async (site) => {
      const { host } = site.first
      const others = site.daemons
        .flatMap((daemon) => [daemon.host.address, `[${daemon.host.address6}]`])
        .filter((address) => address !== host.address)
      const pages = [
        pageOf(await host.run(curl('127.0.0.1', port))),
        pageOf(await host.run(curl('127.0.0.2', port))),
        pageOf(await lab.runOnSwitch(curl(host.address, port))),
      ]
      const elsewhere = await Promise.all(others.map((each) => lab.runOnSwitch(curl(each, port))))
      return [...pages, ...new Set(elsewhere.map(pageOf))].join(' ')
    }
  await compare(t, 'no address', 'web web web web', reach(8081))
  await compare(t, '127.0.0.1', 'db - - -', reach(15432))
  await compare(t, '127.0.0.2 in the long form', '- db - -', reach(15433))
  await compare(t, "the machine's address", '- - web -', reach(8083))
  await compare(t, '0.0.0.0', 'web', async (site) =>
    pageOf(await lab.runOnSwitch(curl(site.first.host.address, 8082))),
  )
})

t.test('containers see the same files', async (t) => {
  await compare(
    t,
    'the files of the project are mounted',
    'listen 80\nwelcome\nswordfish',
    inside('files', 'web', 'cat /etc/web.conf /html/index.html /run/secrets/token'),
  )
  await compare(
    t,
    'only an executable config or secret can be run',
    'hello\nhello\n126',
    inside('files', 'web', '/hello; /run/secrets/hello; /run/secrets/token 2>/dev/null; echo $?'),
  )
  await compare(
    t,
    'a missing directory is created',
    'directory 755 0:0',
    inside(
      'files',
      'writer',
      'stat -c "%F %a %u:%g" /data && echo row | tee /data/a /uploads/a >/dev/null',
    ),
  )
  await compare(t, 'the directory is in the project', 'row', async ({ first }) =>
    pageOf(await first.host.run(['cat', '/srv/files/data/db/a'])),
  )
  await compare(
    t,
    'two services share the directory',
    'row\ntouch: /data/b: Read-only file system',
    inside('files', 'reader', 'cat /data/a; touch /data/b'),
  )
  await compare(
    t,
    'two services share a volume',
    'row',
    inside('files', 'gallery', 'cat /uploads/a'),
  )
})

t.test("a mount of Docker's socket never becomes a directory", async (t) => {
  const kind = inside('files', 'dashboard', 'stat -c %F /var/run/docker.sock')
  await compare(t, 'the container gets a socket', 'socket', kind)
})

t.test('a service sees the files in the volumes of two other services', async (t) => {
  for (const name of ['photos', 'videos']) {
    const write = inside('volumes', name, `echo ${name} | tee /${name}/a`)
    await compare(t, `${name} writes a file`, name, write)
  }
  for (const name of ['gallery', 'backup']) {
    const read = inside('volumes', name, 'cat /photos/a /videos/a')
    await compare(t, `${name} reads both files`, 'photos\nvideos', read)
  }
})

t.test('a new container finds the data in a directory that was created for it', async (t) => {
  const write = inside('files', 'archive', 'echo kept | tee /archive/a')
  await compare(t, 'the directory is writable', 'kept', write)
  const replaced = new Set<string>()
  for (const site of sites) {
    for (const { id } of await site.containers('files', 'archive')) replaced.add(id)
    t.equal((await site.recreate('files', 'archive')).code, 0)
  }
  await compare(t, 'the data is still there', 'kept', async (site) => {
    const { id, shell } = await site.container('files', 'archive')
    return replaced.has(id) ? 'the old container is still running' : shell('cat /archive/a')
  })
})

t.test('the files of a project reach a cluster that is managed over ssh', async (t) => {
  const { url } = prepareSsh(t)
  // The lab's hosts share the temporary directory with this machine, but have their own /var/tmp.
  const directory = mkdtempSync('/var/tmp/skep-project-')
  t.teardown(() => rmSync(directory, { recursive: true }))
  const cwd = join(directory, 'remote')
  cpSync(join(projectsDirectory, 'remote'), cwd, { recursive: true })
  reference.copy('remote')
  t.equal((await reference.deploy('remote')).code, 0)
  for (const site of clusters) {
    const [program = '', ...args] = [
      ...agentCommand(),
      ...['--host', `${url}${site.first.socket}`, 'stack', 'deploy', '--detach'],
    ]
    const { code, stderr } = await run(program, args, { cwd, timeoutMs: 120_000 })
    t.equal(code, 0, `${site.name}: the project deploys`, { stderr })
  }
  await compare(
    t,
    'the files have their content',
    'listen 80\nwelcome',
    inside('remote', 'web', 'cat /etc/web.conf /html/index.html'),
  )
})

t.test('containers can use the same devices', async (t) => {
  await compare(
    t,
    'device_cgroup_rules allows only the listed device',
    'No such device or address\nOperation not permitted',
    inside(
      'hardware',
      'serial',
      'for n in 1 2; do rm -f /dev/d; mknod /dev/d c 120 $n; cat /dev/d 2>&1 | sed "s/.*: //"; done',
    ),
  )
  await compare(
    t,
    'a CDI device brings its device file, variable and driver',
    '4\nVISIBLE_GPUS=0\ndriver 1.0',
    inside(
      'hardware',
      'accelerated',
      `head -c 4 /dev/gpu0 | wc -c; ${environment} | grep GPU; cat /lib/driver`,
    ),
  )
})

t.test('a one-shot service runs once', async (t) => {
  // By the fourth run of the service that always restarts, the others would have restarted too.
  const count = `sed -n 's|.*url:/ran/||p' /tmp/requests | sort | uniq -c |
    awk '{ print $2, ($1 >= 4 ? "often" : $1) }'`
  await compare(
    t,
    'only restart: always repeats a service',
    'always often\nmigration 1\nnever 1\nnever-failing 1\non-failure 1\nunspecified 1',
    inside('one-shots', 'counter', count),
  )
})

t.test('a second deployment of an unchanged project replaces no container', async (t) => {
  const services = { files: ['writer', 'web'], namespaces: ['torrent'], ports: ['db'] }
  for (const site of sites) {
    for (const [project, names] of Object.entries(services)) {
      // Skep replaces containers in the background, so the specs of its services are compared.
      const state = async (): Promise<unknown> =>
        site.isSkep
          ? site.first.json({ path: '/services' }).then(specsOf)
          : Promise.all(names.map(async (name) => (await site.container(project, name)).id))
      const before = await state()
      t.equal((await site.deploy(project)).code, 0)
      t.strictSame(await state(), before, `${site.name}: ${project}`)
    }
  }
})

function specsOf(services: unknown): Readonly<Record<string, unknown>> {
  const list = services as readonly { readonly ID: string; readonly Spec: unknown }[]
  return Object.fromEntries(list.map(({ ID, Spec }) => [ID, Spec]))
}

t.test("a stack file follows Swarm's rules until the user overrides them", async (t) => {
  const [, site] = clusters
  if (site === undefined) throw new Error('there is no second cluster')
  site.copy('clustered')
  const passwords: Observe = async () => {
    const containers = await site.containers('clustered', 'app')
    return (await Promise.all(containers.map(({ shell }) => shell('echo "$PASSWORD"')))).join('|')
  }
  for (const [flags, rules, password] of [
    [[], /Swarm's rules/, 'secret # part of the value'],
    [['--rules', 'compose'], /Compose's rules/, 'secret'],
    [[], /^(?!.*rules)/s, 'secret'],
  ] as const) {
    const { stdout, stderr } = await site.deploy('clustered', [
      ...flags,
      '-c',
      'stack.yml',
      'clustered',
    ])
    t.match(stdout + stderr, rules)
    const expected = `${password}|${password}`
    t.equal(await settle(site, passwords, expected), expected)
  }
})

t.test('stack config and stack deploy reject what Skep cannot do, with a remedy', async (t) => {
  const [site] = clusters
  if (site === undefined) throw new Error('there is no cluster')
  for (const [project, error] of [
    ['unbuilt', /the build of app failed/],
    ['unsupported', /compose\.yaml:4: .*cpu_rt_period is not supported: remove it/],
  ] as const) {
    site.copy(project)
    for (const command of project === 'unbuilt' ? ['deploy'] : ['config', 'deploy']) {
      const { code, stderr } = await site.run(project, 'stack', command)
      t.equal(code, 1, `stack ${command} rejects ${project}`)
      t.match(stderr, error)
    }
  }
  t.notMatch((await site.run('unbuilt', 'stack', 'ls')).stdout, /unbuilt|unsupported/)
})

t.test('deeply nested input is rejected before it uses up the CPU time', async (t) => {
  const input = `services: ${'['.repeat(1e6)}${']'.repeat(1e6)}`
  const command = ['--cpu=5', ...agentCommand(), 'stack', 'config', '-c', '-']
  const { code, stderr } = await run('prlimit', command, { input, timeoutMs: 120_000 })
  t.equal(code, 1)
  t.match(stderr, /nested more than 100 levels deep/)
})

t.test('both nodes of each cluster took part in the comparisons', async (t) => {
  for (const site of clusters) {
    const services = ['app', 'db', 'search.main', 'store']
    const containers = await Promise.all(services.map((name) => site.container('names', name)))
    t.equal(new Set(containers.map(({ host }) => host)).size, 2, site.name)
  }
})
