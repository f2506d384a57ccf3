// Tests !reset and !override. Each case checks that merging two files gives the same result as a
// single expected file.

import t from 'tap'
import { run } from '../support/memory-io.ts'

const web = (fields: string): string => `services: {web: {${fields}}}`
const extension = 'extends: {file: a.yml, service: web}'

const cases = [
  {
    name: '!reset removes a value, regardless of the value after the tag',
    a: web('image: a, ports: ["80:80"], user: u'),
    b: web('ports: !reset [], user: !reset other'),
    want: web('image: a'),
  },
  {
    name: '!override replaces lists, mappings and booleans',
    a: web('ports: ["80:80"], labels: {a: b}, tty: true'),
    b: web('ports: !override ["81:80"], labels: !override {c: d}, tty: !override false'),
    want: web('ports: ["81:80"], labels: {c: d}'),
  },
  {
    name: '!reset removes a single entry, even if the earlier file used a list',
    a: web('environment: [A=1, B=2], depends_on: [c, d], extra_hosts: ["h=::1"]'),
    b: web('environment: {A: !reset ~}, depends_on: {c: !reset ~}, extra_hosts: {h: !reset ~}'),
    want: web('environment: [B=2], depends_on: [d]'),
  },
  {
    name: 'a list item with !reset is dropped and does not remove earlier items',
    a: web('dns: [10.0.0.1]'),
    b: web('dns: [!reset 10.0.0.1, 10.0.0.2]'),
    want: web('dns: [10.0.0.1, 10.0.0.2]'),
  },
  {
    name: 'an env file that is reset is not read',
    a: web('image: a, env_file: missing.env'),
    b: web('env_file: !reset []'),
    want: web('image: a'),
  },
  {
    name: 'whole services can be removed or replaced',
    a: 'services: {web: {user: u}, db: {image: d}}',
    b: 'services: {web: !override {image: b}, db: !reset null}',
    want: web('image: b'),
  },
  {
    name: 'tags are preserved through aliases and << merges',
    a: web('user: u, cap_add: [A]'),
    b: web('<<: {user: !reset null}, cap_drop: &c !override [B], cap_add: *c'),
    want: web('cap_add: [B], cap_drop: [B]'),
  },
  {
    name: 'resetting one field of a network keeps its other fields',
    a: 'networks: {k: {internal: true, labels: {a: b}}, l: {external: true}}',
    b: 'networks: {k: {labels: !reset {}}, l: {external: !reset null}}',
    want: 'networks: {k: {internal: true}, l: {}}',
  },
  {
    name: 'a secret can switch from a file to a variable',
    a: 'secrets: {key: {file: key.txt, name: k}}',
    b: 'secrets: {key: {file: !reset null, environment: KEY}}',
    want: 'secrets: {key: {environment: KEY, name: k}}',
  },
  {
    name: 'a later false overrides privileged, but not other booleans',
    a: web('privileged: true, read_only: true'),
    b: web('privileged: false, read_only: false'),
    want: web('read_only: true'),
    ignoredKey: 'read_only',
  },
  {
    name: 'an empty command that has no effect causes a warning',
    a: web('command: run, init: true'),
    b: web('command: [], init: false, tty: false'),
    want: web('command: run, init: false'),
    ignoredKey: 'command',
  },
  {
    name: 'a service can reset inherited values, also with false or an empty command',
    a: web('image: a, user: u, cap_add: [A], tty: true, command: run'),
    b: web(`${extension}, user: !reset null, cap_add: !override [B], tty: false, command: []`),
    paths: 'b.yml',
    want: web('image: a, cap_add: [B]'),
  },
  {
    name: 'a file can reset values from a file that it includes',
    a: web('image: a, user: u'),
    b: `include: [a.yml]\n${web('user: !reset null')}`,
    paths: 'b.yml',
    want: web('image: a'),
  },
]

/** The files are fragments without images, so the checks of complete stacks must be skipped. */
const words = ['stack', 'config', '--rules=swarm', '--no-consistency']

for (const { name, a, b, paths = 'a.yml,b.yml', want, ignoredKey } of cases) {
  t.test(name, async (t) => {
    const files = { '/app/a.yml': a, '/app/b.yml': b, '/app/want.yml': want }
    const config = (names: string) =>
      run([...words, '-c', names.replaceAll(/[^,]+/g, '/app/$&')], { files })
    const { out, err } = await config(paths)
    const warning = `WARNING: /app/b.yml:1: services.web.${ignoredKey} keeps its earlier value because false, 0 and empty values do not override, as in "docker stack". Write !override before the value.\n`
    t.equal(err, ignoredKey === undefined ? '' : warning)
    t.equal(out, (await config('want.yml')).out)
  })
}
