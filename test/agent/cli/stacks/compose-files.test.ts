// Tests how handwritten and generated Compose files are parsed, including warnings and errors. The
// tests use `stack config`, which needs no manager.

import t from 'tap'
import { run } from '../support/memory-io.ts'

interface Case {
  readonly name: string
  readonly text: string | Uint8Array
  readonly env?: Readonly<Record<string, string>>
  /** Whole lines that the printed file must contain. `err` is the expected text on stderr. */
  readonly has?: readonly string[]
  readonly err?: string
}

const web = 'services:\n  web:\n    image: nginx\n'
const config = ['stack', 'config', '--rules=swarm', '-c', 'a.yml']

function check({ name, text, env = {}, has = [], err = '' }: Case): void {
  t.test(name, async (t) => {
    const ended = await run(config, { files: { 'a.yml': text }, env })
    t.equal(ended.err, err === '' ? '' : `${err}\n`)
    for (const part of has) t.ok(`\n${ended.out}`.includes(`\n${part}\n`), part)
    t.equal(ended.exitCode, has.length > 0 ? 0 : 1)
  })
}

const read: readonly Case[] = [
  {
    name: 'numbers keep their digits',
    text: `${web}    environment:\n      ID: 123456789012345678\n      HASH: 7e89012\n      VERSION: 1.10\n      SUM: 1000000.0\n      TIME: 22:22\n`,
    has: [
      ...['      ID: "123456789012345678"', '      HASH: "7e89012"', '      VERSION: "1.10"'],
      ...['      SUM: "1000000.0"', '      TIME: "22:22"'],
    ],
    err: ['7: services.web.environment.VERSION', '8: services.web.environment.SUM']
      .map(
        (place) =>
          `WARNING: a.yml:${place}: Docker Compose would rewrite the unquoted number; put it in quotes to get the same value under both rules`,
      )
      .join('\n'),
  },
  {
    name: 'numbers keep their digits in options, sysctls and extension fields of a JSON file',
    text: JSON.stringify({
      'x-id': 0,
      services: {
        web: { image: 'a', logging: { options: { id: 1 } }, sysctls: { a: 2 }, labels: { b: 3 } },
      },
      volumes: { v: { driver_opts: { size: 4 } } },
    }).replace(/:([0-4])/g, ':9007199254740993$1'),
    has: [
      ...['x-id: 90071992547409930', '        id: "90071992547409931"'],
      ...['      a: "90071992547409932"', '      b: "90071992547409933"'],
      '      size: "90071992547409934"',
    ],
  },
  {
    name: 'a mode in quotes or from a variable is octal',
    text: `${web}    secrets:\n      - {source: k, mode: "0400"}\n      - {source: l, mode: "$MODE"}\nsecrets: {k: {external: true}, l: {external: true}}\n`,
    env: { MODE: '440' },
    has: ['        mode: 256', '        mode: 288'],
  },
  {
    name: 'UTF-16 with Windows line endings is accepted',
    text: Buffer.from(`\ufeff${web}    hostname: ä\n`.replaceAll('\n', '\r\n'), 'utf16le'),
    has: ['    hostname: ä'],
  },
  {
    name: 'classic Mac line endings are accepted',
    text: web.replaceAll('\n', '\r'),
    has: ['    image: nginx'],
  },
  {
    name: 'an anchor can be used a thousand times, even inside another anchor',
    text: `x-a: &a {driver: json-file}\nx-b: &b {image: nginx, logging: *a}\nservices:\n${Array.from({ length: 1000 }, (_, at) => `  s${at}: {<<: *b, hostname: h${at}}\n`).join('')}`,
    has: ['    hostname: h999\n    image: nginx\n    logging:\n      driver: json-file'],
  },
  {
    name: 'explicit keys override merged keys, and the first merged mapping wins',
    text: `x-a: &a {hostname: a, user: a}\nx-b: &b {hostname: b, user: b, working_dir: /b}\nservices:\n  web: {user: own, <<: [*a, *b], image: nginx}\n`,
    has: ['    hostname: a\n    image: nginx\n    user: own\n    working_dir: /b'],
  },
  {
    name: 'keys may have an anchor, or be an alias',
    text: 'x-name: &name web\nservices:\n  *name :\n    &i image: nginx\n    hostname: *i\n',
    has: ['  web:\n    hostname: image\n    image: nginx'],
  },
  {
    name: 'a document may declare YAML 1.1 and end with ---',
    text: `%YAML 1.1\n---\nservices:\n  web:\n    image: n\n---\n`,
    has: ['    image: "n"'],
  },
  {
    name: 'the empty first line of a script is preserved',
    text: `${web}    command:\n      - |\n\n        echo hello\n`,
    has: ['      - |\n        \n        echo hello'],
  },
  {
    name: 'a volume may have a one-letter name',
    text: `${web}    volumes: ["v:/data:ro", "c:/x"]\nvolumes: {v: , c: }\n`,
    has: ['        source: v\n        target: /data\n        read_only: true', '        source: c'],
  },
]
for (const each of read) check(each)

const warned: readonly Case[] = [
  {
    name: 'a number that changes when it is parsed causes a warning',
    text: `${web}    environment: {UMASK: 022}\n`,
    has: ['      UMASK: "18"'],
    err: 'WARNING: a.yml:4: services.web.environment.UMASK: the value is read as a number; put it in quotes to keep it as written',
  },
  {
    name: 'a decimal mode that looks octal causes a warning',
    text: `${web}    secrets: [{source: k, mode: 400}, {source: l, mode: 256}]\nsecrets: {k: {external: true}, l: {external: true}}\n`,
    has: ['        mode: 400', '        mode: 256'],
    err: 'WARNING: a.yml:4: services.web.secrets[0].mode: 400 is read as a decimal number, which gives mode 0620; write 0400 for an octal mode',
  },
  {
    name: 'unset variables are listed in a single warning',
    text: `${web}    hostname: a\${A}\${B:-}\n    user: "$C$A"\n`,
    has: ['    hostname: a'],
    err: 'WARNING: a.yml:4: A, C are not set; using an empty string',
  },
  {
    name: 'an unknown option from another tool is reported only once',
    text: `${web}    volumes:\n${['a', 'b', 'c'].map((name) => `      - {type: bind, source: /a, target: /${name}, bind: {relabel: true}}\n`).join('')}`,
    has: ['        target: /a\n        bind: {}'],
    err: 'WARNING: a.yml:5: ignoring bind.relabel',
  },
  {
    name: 'text that looks like a tag causes a warning',
    text: `${web}    hostname: !me you\n`,
    has: ['    hostname: you'],
    err: 'WARNING: a.yml:4: the tag that starts with "!" is ignored; if it is text, put the whole value in quotes',
  },
]
for (const each of warned) check(each)

const refused: readonly (readonly [string, string | Uint8Array, string])[] = [
  [
    'Latin-1 encoding',
    Buffer.from(`${web}    hostname: p\xe4\n`, 'latin1'),
    'a.yml:4: the byte 0xE4 is not valid UTF-8 ("ä" in Windows-1252 and Latin-1): save the file as UTF-8',
  ],
  ['binary data', 'a\0b', 'a.yml:1: found a NUL byte: this is not a UTF-8 text file'],
  [
    'a duplicate key',
    `${web}    user: a\n    image: b\n`,
    'a.yml:5: duplicate key image: it is already defined on line 3',
  ],
  [
    'a forgotten colon',
    'services:\n  web:\n    image: a\nnetworks:\n  front:\n  back\n    external: true\n',
    'a.yml:6: missing ":" after "back": write "back:", or indent the following lines',
  ],
  [
    'a tab, without follow-up errors',
    'services:\n  web:\n    image: a\n\tenvironment:\n      A: b\n    ports:\n      - 80:80\n    ports: []\n',
    'a.yml:4: the line is indented with a tab: use spaces instead',
  ],
  [
    'Markdown',
    `\`\`\`yaml\n${web}\`\`\`\n`,
    'a.yml:1: ```yaml is Markdown, not YAML: remove the lines that start with ```',
  ],
  [
    'a no-break space',
    `${web}    user:\u00a0me\n    hostname: a\n`,
    'a.yml:4: found a special space character (U+00A0), probably copied from a web page: replace it with a normal space',
  ],
  [
    'a second document',
    `${web}---\n${web}`,
    'a.yml:5: a second YAML document starts here, after "---": move it to a separate file, and pass both files with --compose-file',
  ],
  [
    'a recursive anchor',
    'x-a: &a\n  b: *a\n',
    'a.yml:2: the alias that starts with "*" refers to an anchor that contains it: put the value in quotes if it is text, or define the anchor earlier in the file',
  ],
  [
    'a star without quotes',
    `${web}    labels:\n      hosts: *.example.com\n`,
    'a.yml:5: the alias that starts with "*" refers to an undefined anchor: put the value in quotes if it is text, or define the anchor earlier in the file',
  ],
  [
    'braces without quotes',
    'services:\n  web:\n    image: {{IMAGE}}\n',
    'a.yml:3: a mapping or list cannot be a key: put a value that begins with { or [ in quotes',
  ],
  ['excessive nesting', `a: ${'['.repeat(5000)}`, 'a.yml:1: nested more than 100 levels deep'],
  [
    'exponential alias expansion',
    `x0: &x0 [a,a,a,a,a,a,a,a,a,a]\n${Array.from({ length: 9 }, (_, at) => `x${at + 1}: &x${at + 1} [${Array.from({ length: 10 }, () => `*x${at}`)}]\n`).join('')}`,
    'a.yml:4: the file has more than 10000 values after its aliases are expanded',
  ],
  [
    'a number whose variable is not set',
    `${web}    deploy: {replicas: "\${COUNT:-}"}\n`,
    `a.yml:4: services.web.deploy.replicas must be an integer, not "" (the file has "\${COUNT:-}")`,
  ],
  [
    'a network whose variable is empty',
    `${web}    networks: ["\${NET:-}"]\n`,
    `a.yml:4: services.web.networks[0] is empty (the file has "\${NET:-}")`,
  ],
  [
    'a duration without its unit',
    `${web}    stop_grace_period: 30\n`,
    'a.yml:4: services.web.stop_grace_period has no unit: write 30s for seconds or 30m for minutes',
  ],
  [
    'a list for a duration',
    `${web}    stop_grace_period: [30]\n`,
    'a.yml:4: services.web.stop_grace_period must be a string, not a list',
  ],
  [
    'an invalid size',
    `${web}    deploy: {resources: {limits: {memory: lots}}}\n`,
    'a.yml:4: services.web.deploy.resources.limits.memory must be a size such as 512M, not "lots"',
  ],
  [
    'an upper-case ulimit name',
    `${web}    ulimits: {RLIMIT_X: 1}\n`,
    'a.yml:4: services.web.ulimits.RLIMIT_X is not a valid name: use lower-case letters, as in nofile',
  ],
  [
    'a Windows path',
    `${web}    volumes: ['C:\\data:/data']\n`,
    'a.yml:4: services.web.volumes[0] contains a Windows path, "C:\\\\data:/data": use a path on the Linux nodes',
  ],
  [
    'a missing required variable whose message has a dash',
    `${web}    user: "\${ME:?must be set - please}"\n`,
    'a.yml:4: services.web.user: required variable ME is missing a value: must be set - please',
  ],
  [
    'a malformed variable',
    `${web}    healthcheck: {test: 'check; [ \${?} -eq 2 ] && echo $HOME'}\n`,
    'a.yml:4: services.web.healthcheck.test: invalid interpolation format; you may need to escape any $ with another $',
  ],
  [
    'a secret without a source',
    `${web}secrets:\n  key: {name: other}\n`,
    'a.yml:5: secrets.key: one of file, environment or "external: true" is required',
  ],
]
for (const [name, text, err] of refused)
  check({ name: `a file is rejected because of ${name}`, text, err })

t.test("a date stays as it is written under Swarm's rules", async (t) => {
  const files = { 'a.yml': `${web}    labels: {day: 2024-01-02, at: 2024-01-02T10:11:12Z}\n` }
  const { out } = await run(['stack', 'config', '--rules', 'swarm', '-c', 'a.yml'], { files })
  // Quotes are removed before the comparison, because the test runner changes how the YAML package
  // quotes dates.
  t.match(out.replaceAll('"', ''), 'at: 2024-01-02T10:11:12Z\n      day: 2024-01-02\n')
})

t.test('a second file preserves the settings that it does not mention', async (t) => {
  const files = {
    'a.yml': `${web}    networks: {back: {aliases: [db]}}\n    ports: ["53:53/tcp", "53:53/udp"]\nnetworks: {back: }\n`,
    'b.yml': 'services:\n  web:\n    networks: [back]\n    ports: ["80:80"]\n',
  }
  const { out, err } = await run(['stack', 'config', '-c', 'a.yml', '-c', 'b.yml'], { files })
  t.equal(err, '')
  t.match(out, /aliases:\n\s+- db/)
  t.strictSame(out.match(/(published|protocol): \w+/g), [
    ...['published: 53', 'protocol: tcp', 'published: 53', 'protocol: udp'],
    ...['published: 80', 'protocol: tcp'],
  ])
})

t.test('the output of `docker compose config` is accepted', async (t) => {
  const printed = `name: shop
services:
  db:
    image: postgres
  web:
    command: null
    depends_on:
      db:
        condition: service_started
        required: true
    deploy:
      resources:
        limits:
          cpus: 0.5
          memory: "536870912"
    entrypoint: null
    image: nginx
    networks:
      default: null
    ports:
      - mode: ingress
        target: 80
        published: "8080"
        protocol: tcp
    secrets:
      - source: key
        target: /run/secrets/key
        mode: "0440"
networks:
  default:
    name: shop_default
secrets:
  key:
    name: shop_key
    external: true
`
  const { out, err } = await run(['stack', 'config', '-c', '-'], { input: printed })
  t.equal(err, '')
  for (const part of ['cpus: "0.5"', 'published: 8080', 'mode: 288', 'memory: "536870912"']) {
    t.match(out, part)
  }
})
