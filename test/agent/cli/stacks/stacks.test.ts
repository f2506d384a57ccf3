// Tests the stack commands, including their output, their errors for invalid files, and the
// versioning of changed configs.

import t from 'tap'
import { type SeenRequest, startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'
import { stackRoutes } from '../support/stack-server.ts'

const file = (text: string) => ({ files: { 'a.yml': text } })
const deploy = ['stack', 'deploy', '-c', 'a.yml', 'shop']

t.test('errors name the file, the line and what to do', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const cases: readonly (readonly [string, string])[] = [
    [
      'services:\n  web:\n    imag: x\n',
      'a.yml:3: services.web.imag is not allowed here: did you mean image?',
    ],
    [
      'services:\n  web: [\n',
      'a.yml:3: a [ before this line is not closed, or this line is not indented',
    ],
    ['- a\n', 'a.yml:1: top-level object must be a mapping'],
    ['services:\n  a: {}\n  a: {}\n', 'a.yml:3: duplicate key a: it is already defined on line 2'],
    [
      'services:\n  web:\n    image: ${T:?which}\n',
      'a.yml:3: services.web.image: required variable T is missing a value: which',
    ],
    [
      'services:\n  web: {}\n',
      'a.yml:2: invalid image reference for service web: no image specified',
    ],

    [
      'services:\n  web:\n    image: a\n    volumes:\n      - v:/v\n',
      'a.yml:5: services.web.volumes[0]: undefined volume "v": define it in the top-level volumes section',
    ],
    [
      'services:\n  web:\n    image: a\n    secrets: [s]\n',
      'a.yml:4: services.web.secrets[0]: undefined secret "s": define it in the top-level secrets section',
    ],
    [
      'services: {web: {image: a}}\nsecrets:\n  s: {}\n',
      'a.yml:3: secrets.s: one of file, environment or "external: true" is required',
    ],
  ]
  for (const [text, message] of cases) {
    const { exitCode, err } = await run(['-H', server.host, ...deploy], file(text))
    t.equal(err, `${message}\n`, text)
    t.equal(exitCode, 1)
  }
  t.match(await run(['stack', 'deploy', 'x']), {
    err: 'no Compose file found: neither /home/me nor a parent directory',
  })
  t.match(await run(['stack', 'deploy', '-c', 'no.yml', 'x']), {
    err: 'open no.yml: no such file or directory\n',
  })
  t.match(await run(['stack', 'deploy', '-c', 'a.yml', "'"]), { err: 'invalid stack name: "\'"\n' })
})

t.test(
  'a missing external secret is reported with its service before anything changes',
  async (t) => {
    const server = await startApiServer(stackRoutes())
    t.teardown(server.close)
    const text = `services: {a: {image: a}, web: {image: a, secrets: [out, own]}}
secrets: {out: {external: true, name: shop_far}, own: {file: ./own}}
`
    const { err, exitCode } = await run(['-H', server.host, ...deploy], {
      files: { 'a.yml': text, '/home/me/own': 'x' },
    })
    t.equal(err, 'service web: secret not found: shop_far\n')
    t.equal(exitCode, 1)
    t.strictSame(changes(server.requests), [])
  },
)

t.test('nothing is changed when a service is invalid', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const text = 'services:\n  web: {image: a}\n  x: {image: a, deploy: {mode: odd}}\n'
  const { err } = await run(['-H', server.host, ...deploy], file(text))
  t.match(err, 'a.yml:3: services.x.deploy.mode: unknown mode "odd"')
  t.strictSame(changes(server.requests), [])
})

t.test(
  'everything that managers would reject is reported before anything is created',
  async (t) => {
    const routes = stackRoutes()
    const other = {
      Spec: { Name: 'proxy' },
      Endpoint: { Ports: [{ PublishedPort: 80, Protocol: 'tcp', PublishMode: 'ingress' }] },
    }
    const server = await startApiServer({ ...routes, 'GET /services': () => ({ body: [other] }) })
    t.teardown(server.close)
    const text = `services:
  api: {image: "api:1", networks: [back], isolation: hyperv}
  web:
    image: "shop/web:\${TAG}"
    configs: [empty]
    volumes: [/srv/a:data]
    deploy:
      resources: {limits: {memory: 1k}}
      placement: {constraints: [node.role == manager, oops]}
networks:
  default: {driver: ipvlan}
  back: {driver_opts: {encrypted: "yes"}}
configs:
  empty: {file: ./empty}
  page: {file: ./page, template_driver: golang}
`
    const files = { 'a.yml': text, '/home/me/empty': '', '/home/me/page': '{{' }
    const { err, exitCode } = await run(['-H', server.host, ...deploy, '--prune'], { files })
    t.equal(exitCode, 1)
    t.strictSame(err.split('\n'), [
      'WARNING: a.yml:4: TAG is not set; using an empty string',
      'a.yml:2: services.api.isolation: isolation is only for Windows containers; remove the option',
      'a.yml:4: invalid image reference for service web: invalid reference format: shop/web: (TAG is not set)',
      'a.yml:8: services.web.deploy.resources.limits: invalid memory value 1024: Must be at least 4MiB',
      'a.yml:9: services.web.deploy.placement.constraints[1] "oops": constraint expected one operator from ==, !=',
      'a.yml:6: services.web.volumes[0]: invalid mount target, must be an absolute path: data',
      'a.yml:11: networks.default: the driver ipvlan is not supported in a cluster: use macvlan for an address on the LAN, and otherwise overlay or bridge',
      'a.yml:15: configs.page: template: expansion:1: unclosed action',
      '',
    ])
    const lacking = 'services:\n  web:\n    image: a\n    security_opt: ["seccomp:./none.json"]\n'
    t.equal(
      (await run(['-H', server.host, ...deploy], file(lacking))).err,
      'a.yml:4: services.web.security_opt[0]: open /home/me/none.json: no such file or directory\n',
    )
    const taken = 'services: {web: {image: a, ports: ["80:80", "81:81"]}}\n'
    t.equal(
      (await run(['-H', server.host, ...deploy], file(taken))).err,
      'a.yml:1: services.web.ports: port 80/tcp is already in use by service proxy\n',
    )
    t.strictSame(changes(server.requests), [])
  },
)

function changes(requests: readonly SeenRequest[]): readonly string[] {
  return requests
    .filter(({ method, path }) => method !== 'GET' && !/\/(plan|find)$/.test(path))
    .map(({ method, path }) => `${method} ${path}`)
}

t.test('stack config prints the merged files', async (t) => {
  const files = {
    'a.yml': 'services:\n  web:\n    image: a:${TAG}\n    ports: ["80:80"]\n    labels: {y: 1}\n',
    'b.yml': 'services: {web: {environment: [A=0.5]}}\nx-note: hello\n',
  }
  const { out, err } = await run(['stack', 'config', '-c', 'a.yml', '-c', 'b.yml'], {
    files,
    env: { TAG: '2' },
  })
  t.equal(err, '')
  t.equal(
    out,
    `version: "3.13"
services:
  web:
    environment:
      A: "0.5"
    image: a:2
    labels:
      "y": "1"
    ports:
      - mode: ingress
        target: 80
        published: 80
        protocol: tcp
x-skep-rules: compose
`,
  )
  const plain = await run(['stack', 'config', '--skip-interpolation', '-c', 'a.yml'], { files })
  t.match(plain.out, 'image: a:${TAG}')
})

t.test(
  'a changed config gets a new version, and the old version is removed once it is unused',
  async (t) => {
    const server = await startApiServer(stackRoutes())
    t.teardown(server.close)
    const text = `services: {web: {image: a, configs: [motd], secrets: [key]}}
configs: {motd: {file: ./motd}}
secrets: {key: {file: ./key}}
`
    const deployed = async (motd: string) => {
      const files = { 'a.yml': text, '/home/me/motd': motd, '/home/me/key': 'k' }
      const seen = server.requests.length
      const { exitCode, out } = await run(['-H', server.host, ...deploy], { files })
      t.equal(exitCode, 0)
      const service = server.requests
        .slice(seen)
        .findLast(({ path }) => path.startsWith('/services/'))
      const spec = JSON.stringify(service?.body)
      return { out, config: /"ConfigName":"([^"]+)"/.exec(spec)?.[1] }
    }
    const first = await deployed('one')
    t.equal(first.config, 'shop_motd')
    const second = await deployed('two')
    t.match(second.config, /^shop_motd\.[0-9a-f]{10}$/)
    t.equal(
      second.out,
      `Creating config ${second.config}\nUpdating service shop_web (id: shop_web-id)\n`,
      'the first version stays for a rollback',
    )
    const third = await deployed('three')
    t.match(third.out, 'Removing config shop_motd (old version)\n')
    t.not(third.config, second.config)
    const again = await deployed('three')
    t.equal(again.config, undefined, 'an unchanged service is not sent')
    t.notMatch(again.out, /Creating|Removing/, 'the previous version stays for a rollback')
  },
)

t.test('stack diff shows what a deployment would change, and changes nothing', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const text = (tag: string, rest = '') => `services:
  web: {image: "a:${tag}", configs: [motd], secrets: [key], deploy: {labels: {x: "${tag}"}}}
  ${rest}
configs: {motd: {file: ./motd}}
secrets: {key: {file: ./key}}
`
  const files = { '/home/me/motd': 'one', '/home/me/key': 'k' }
  const on = (verb: string, over: Readonly<Record<string, string>>) =>
    run(['-H', server.host, 'stack', verb, '-c', 'a.yml', 'shop'], { files: { ...files, ...over } })
  t.equal(
    (await on('diff', { 'a.yml': text('1') })).out,
    '+ network shop_default\n+ secret shop_key\n+ config shop_motd\n+ service shop_web\n',
  )
  await on('deploy', { 'a.yml': text('1', 'old: {image: a}') })
  const same = await on('diff', { 'a.yml': text('1', 'old: {image: a}') })
  t.equal(same.out, 'Nothing would change in stack shop\n')
  const seen = server.requests.length
  const over = { 'a.yml': text('2'), '/home/me/motd': 'two', '/home/me/key': 'other' }
  t.match(
    (await on('diff', over)).out,
    /^\+ secret shop_key\.\w{10} \(new content of shop_key\)\n\+ config shop_motd\.\w{10} \(new content of shop_motd\)\n~ service shop_web\n {4}Labels.x: "1" -> "2"\n {4}TaskTemplate.ContainerSpec.Configs\[0\].ConfigName: "shop_motd" -> "shop_motd.*"\n {4}TaskTemplate.ContainerSpec.Image: "a:1" -> "a:2"\n {4}TaskTemplate.ContainerSpec.Secrets\[0\].SecretName: "shop_key" -> "shop_key.*"\n- service shop_old \(with --prune\)\n$/,
  )
  t.strictSame(
    changes(server.requests.slice(seen)),
    ['POST /secrets/shop_key-id/update'],
    'the only write request is a probe with an invalid version',
  )
})

t.test('stack diff ignores the order of mounts, groups, networks and constraints', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const text = (a: string, b: string) => `services:
  web:
    image: a
    volumes: ["/srv/${a}:/${a}", "/srv/${b}:/${b}"]
    group_add: [${a}, ${b}]
    networks: {default: {aliases: [${a}, ${b}]}, ${a}: {}, ${b}: {}}
    deploy: {placement: {constraints: [node.labels.${a}==1, node.labels.${b}==1]}}
networks: {${a}: {}, ${b}: {}}
`
  const diff = ['-H', server.host, 'stack', 'diff', '-c', 'a.yml', 'shop']
  await run(['-H', server.host, ...deploy], file(text('one', 'two')))
  t.equal((await run(diff, file(text('two', 'one')))).out, 'Nothing would change in stack shop\n')
  t.match((await run(diff, file(text('one', 'six')))).out, 'Mounts[1].Target: "/two" -> "/six"')
})

t.test('stack diff recognizes an external network by its ID', async (t) => {
  const server = await startApiServer({
    ...stackRoutes(),
    'GET /networks': ({ query }) => ({
      body: query.has('filters') ? [] : [{ Id: 'proxy-id', Name: 'proxy' }],
    }),
  })
  t.teardown(server.close)
  const text = (name: string) => `services: {web: {image: a, networks: [outer]}}
networks: {outer: {external: true, name: ${name}}}
`
  // A manager stores the network's ID, but this server stores the spec as it was sent.
  await run(['-H', server.host, ...deploy], file(text('proxy-id')))
  const diff = ['-H', server.host, 'stack', 'diff', '-c', 'a.yml', 'shop']
  t.equal((await run(diff, file(text('proxy')))).out, 'Nothing would change in stack shop\n')
})

t.test('a job has one replica by default', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const job = (more: string) => `services: {a: {image: a, deploy: {mode: replicated-job${more}}}}\n`
  await run(['-H', server.host, ...deploy], file(job(', replicas: 1')))
  const { out } = await run(
    ['-H', server.host, 'stack', 'diff', '-c', 'a.yml', 'shop'],
    file(job('')),
  )
  t.match(out, /^No settings would change in stack shop/)
})

t.test(
  '--resolve-image queries the registry always, only for a changed image, or never',
  async (t) => {
    const digest = `sha256:${'a'.repeat(64)}`
    const server = await startApiServer({
      ...stackRoutes(),
      'GET /distribution/': () => ({
        body: {
          Descriptor: { digest },
          Platforms: [{ architecture: 'amd64', os: 'linux' }],
        },
      }),
    })
    t.teardown(server.close)
    const deployed = async (way: string, tag: string) => {
      const seen = server.requests.length
      const text = `services: {web: {image: "a:${tag}"}}\n`
      const words = ['-H', server.host, ...deploy, '--resolve-image', way]
      t.equal((await run(words, file(text))).exitCode, 0)
      const requests = server.requests.slice(seen)
      const asked = requests.filter(({ path }) => path.startsWith('/distribution/')).length
      const body = JSON.stringify(requests.findLast(({ method }) => method === 'POST')?.body)
      return [asked, /"Image":"([^"]+)"/.exec(body)?.[1], body.includes('"Platforms"')]
    }
    t.strictSame(await deployed('always', '1'), [1, `a:1@${digest}`, true])
    t.strictSame(await deployed('changed', '1'), [0, `a:1@${digest}`, true])
    t.strictSame(await deployed('never', '1'), [0, `a:1@${digest}`, true])
    t.strictSame(await deployed('changed', '2'), [1, `a:2@${digest}`, true])
    t.strictSame(await deployed('never', '3'), [0, 'a:3', false])
  },
)

t.test('stack commands act on the objects that carry the stack label', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const on = (...words: string[]) => run(['-H', server.host, ...words])
  t.match(await on('stack', 'services', 'shop'), {
    err: 'Nothing found in stack: shop\n',
    exitCode: 0,
  })
  await run(['-H', server.host, ...deploy], file('services: {b: {image: a}, a: {image: a}}\n'))
  t.equal(
    (await on('stack', 'ls')).out,
    'NAME      SERVICES   RULES\nshop      2          compose\n',
  )
  t.equal((await on('stack', 'ls', '--format', '{{.Name}}')).out, 'shop\n')
  t.match((await on('stack', 'services', 'shop')).out, /shop_a .*\n.*shop_b /)
  t.match(await on('stack', 'rm', 'shop'), {
    out: 'Removing service shop_a\nRemoving service shop_b\nRemoving network shop_default\n',
    exitCode: 0,
  })
  t.match(await on('stack', 'rm', 'shop'), { err: 'Nothing found in stack: shop\n', exitCode: 0 })
})

t.test(
  'services are created after their dependencies, and invalid dependencies change nothing',
  async (t) => {
    const server = await startApiServer(stackRoutes())
    t.teardown(server.close)
    const text = (dependencies: string): string =>
      `services:\n  api:\n    image: a\n    depends_on:${dependencies}\n  db: {image: a}\n`
    const bad = await run(
      ['-H', server.host, ...deploy],
      file(text('\n      gone: {condition: service_healthy}')),
    )
    t.equal(
      bad.err,
      'a.yml:5: services.api.depends_on.gone: there is no service "gone" in the file\n',
    )
    t.strictSame(changes(server.requests), [])
    const { err, out } = await run(['-H', server.host, ...deploy, '-d'], file(text(' [db, gone]')))
    t.match(
      err,
      /^WARNING: depends_on is ignored for gone in api \(no such service in the file\)\n/,
    )
    t.ok(out.indexOf('service shop_db') < out.indexOf('service shop_api'), out)
  },
)

t.test('a service is updated even if its version advanced during the deployment', async (t) => {
  const routes = stackRoutes()
  let version: string | null = null
  const server = await startApiServer({
    'POST /services/shop_api-id/update': ({ query }) => {
      version = query.get('version')
      const message = 'rpc error: code = Unknown desc = update out of sequence'
      return version === '8' ? { body: {} } : { status: 500, body: { message } }
    },
    ...routes,
    'GET /services/': () => ({ body: { ID: 'shop_api-id', Version: { Index: 8 } } }),
  })
  t.teardown(server.close)
  const text = 'services: {api: {image: a}}\n'
  await run(['-H', server.host, ...deploy, '-d'], file(text))
  t.match(await run(['-H', server.host, ...deploy, '-d'], file('services: {api: {image: b}}')), {
    exitCode: 0,
  })
  t.equal(version, '8')
})

t.test(
  'services are deployed without depends_on if an older leader rejects the label',
  async (t) => {
    const routes = stackRoutes()
    const server = await startApiServer({
      ...routes,
      'POST /services/create': (request) => {
        const { Labels: labels } = request.body as { readonly Labels: object }
        if (!('skep.depends-on' in labels)) return routes['POST /services/create']?.(request) ?? {}
        // This is the message of the first release.
        const message =
          'label skep.depends-on: labels that begin with skep. are wishes to the agent, and it does not know this one; there are skep.schedule'
        return { status: 400, body: { message } }
      },
    })
    t.teardown(server.close)
    const text = 'services: {api: {image: a, depends_on: [db]}, db: {image: a}}\n'
    const { err, exitCode } = await run(['-H', server.host, ...deploy, '-d'], file(text))
    t.match(
      err,
      /WARNING: shop_api starts without waiting for its dependencies because the leader runs an older version/,
    )
    t.equal(exitCode, 0)
  },
)

t.test('an upgrade is advised if an older leader rejects a required label', async (t) => {
  const message =
    'label skep.ports: labels that begin with skep. are options of the agent, and it does not know this one; there are skep.schedule'
  const server = await startApiServer({
    ...stackRoutes(),
    'POST /services/create': () => ({ status: 400, body: { message } }),
  })
  t.teardown(server.close)
  const text = 'services: {db: {image: a, ports: ["127.0.0.1:5432:5432"]}}\n'
  const { err, exitCode } = await run(['-H', server.host, ...deploy, '-d'], file(text))
  t.match(err, /service shop_db: the leader runs an older .* skep\.ports .* upgrade all managers/)
  t.equal(exitCode, 1)
})

t.test('duplicate tmpfs entries produce one mount, and a size may have a unit', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const volume = '{type: tmpfs, target: /run, tmpfs: {size: 1k}}'
  const text = `services: {web: {image: a, tmpfs: [/tmp, "/tmp:size=2k", /run/], volumes: [${volume}]}}`
  await run(['-H', server.host, ...deploy], file(text))
  const Mounts = [
    { Target: '/run', TmpfsOptions: { SizeBytes: 1024 } },
    { Target: '/tmp', TmpfsOptions: { SizeBytes: 2048 } },
  ]
  const made = server.requests.find(({ path }) => path === '/services/create')
  t.has(made?.body, { TaskTemplate: { ContainerSpec: { Mounts } } })
})

t.test('a swap limit without a memory limit and enable_ipv4 are reported as ignored', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const text =
    'services: {web: {image: a, memswap_limit: 1g}}\nnetworks: {default: {enable_ipv4: false}}'
  const { err } = await run(['-H', server.host, ...deploy], file(text))
  t.match(err, 'Ignoring unsupported options: memswap_limit, networks.enable_ipv4\n')
})

t.test(
  'nothing is created if two services publish the same port or credentials are unreadable',
  async (t) => {
    const server = await startApiServer(stackRoutes())
    t.teardown(server.close)
    const twice = 'services:\n  a: {image: a, ports: ["80:80"]}\n  b: {image: a, ports: ["80:81"]}'
    t.equal(
      (await run(['-H', server.host, ...deploy], file(twice))).err,
      'a.yml:3: services.b.ports: port 80/tcp is already in use by service shop_a\n',
    )
    const broken = { ...file('services: {a: {image: a}}'), env: { DOCKER_AUTH_CONFIG: '{' } }
    t.match(
      (await run(['-H', server.host, ...deploy, '--with-registry-auth'], broken)).err,
      'is not JSON',
    )
    t.strictSame(changes(server.requests), [])
  },
)

t.test('nothing is created or pruned if a service would change its mode', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const send = (text: string) =>
    run(['-H', server.host, ...deploy, '--prune', '--resolve-image=never'], file(text))
  await send('services: {b: {image: a}, c: {image: a}}')
  const before = changes(server.requests)
  const { err } = await send('services:\n  a: {image: a}\n  b: {image: a, deploy: {mode: global}}')
  t.equal(
    err,
    'a.yml:3: services.b.deploy.mode: service mode change is not allowed (from replicated to global); remove the service first with "agent service rm shop_b", which stops it until you deploy again\n',
  )
  t.strictSame(changes(server.requests), before)
})

t.test('stack diff reports a backup target whose new contents are invalid', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const preview = async (repository: string, labels = '{}'): Promise<string> => {
    const text = `services:
  db: {image: a, volumes: ["d:/d"], labels: {skep.backup.target: "secret:target"}}
volumes: {d: }
secrets: {target: {file: ./target, labels: ${labels}}}
`
    const target = `RESTIC_REPOSITORY=${repository}\nRESTIC_PASSWORD=x\n`
    const files = { 'a.yml': text, '/home/me/target': target }
    return (await run(['-H', server.host, 'stack', 'diff', '-c', 'a.yml', 'shop'], { files })).err
  }
  t.match(await preview('ftp:a'), 'secret target is not a valid backup target')
  t.notMatch(await preview('/srv/backups'), 'not a valid')
  t.notMatch(await preview('ftp:a', '{skep.encrypted: age}'), 'not a valid')
})
