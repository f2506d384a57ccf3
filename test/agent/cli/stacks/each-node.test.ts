// Tests how `stack config` reads x-skep-each-node from a project's files. No manager is running.

import t from 'tap'
import { run } from '../support/memory-io.ts'

function config(text: string, others: object = {}, ...flags: string[]) {
  const files = { 'compose.yaml': text, ...others }
  return run(['-H', 'unix:///nonexistent/agent.sock', 'stack', 'config', ...flags], { files })
}

const web = (fields = ''): string => `services: {web: {image: a, ${fields}}}\n`
const fleet = (value: string, fields = ''): string => `x-skep-each-node: ${value}\n${web(fields)}`
const shops = '[node.labels.kind==shop]'

t.test('a value or setting that cannot work is refused with its line', async (t) => {
  for (const [text, reason] of [
    [fleet(''), /:1: x-skep-each-node is empty/],
    [fleet('shop'), /:1: .*must be true or a list of constraints/],
    [fleet('{toString: shop}'), /:1: .*must be true or a list of constraints/],
    [fleet('[node.labels.kind=shop]'), /:1: .*is not a constraint/],
    [fleet('[kind==shop]'), /:1: .*not a node attribute/],
    [fleet('["$UNSET"]'), /:1: .*"" is not a constraint/],
    [fleet(shops, 'scale: 2'), /:2: services.web.scale: .*not 2/],
    [fleet(shops, 'deploy: {replicas: 0}'), /:2: .*give it a profile/],
    [fleet(shops, 'networks: {default: {ipv4_address: 10.1.0.5}}'), /:2: .*remove the address/],
    [fleet(shops, 'deploy: {labels: [skep.ingress.scope=cluster]}'), /:2: .*=cluster conflicts/],
    [fleet(shops, 'deploy: {labels: [skep.volume.copies=2]}'), /:2: .*cannot have copies/],
  ] as const)
    t.match(await config(text), { exitCode: 1, err: reason }, text)
})

t.test('a stray key and anything that the nodes share cause a warning', async (t) => {
  for (const [text, warning] of [
    [`x-skep-each-ndoe: true\n${web()}`, /ndoe has no effect/],
    [`x-each-node: true\n${web()}`, /has no effect/],
    [web('x-skep-each-node: true'), /web.x-skep-each-node has no effect/],
    [web('deploy: {x-skep-each-node: true}'), /has no effect/],
    [`${fleet(shops)}networks: {default: {driver: overlay}}`, /can reach other nodes/],
    [`${fleet(shops)}volumes: {v: {driver_opts: {type: nfs, device: ":/v"}}}`, /share the data/],
  ] as const)
    t.match(await config(text), { exitCode: 0, err: warning }, text)
  const quiet = `${fleet(shops)}networks: {default: {driver: bridge}}\nx-skep-rules: compose\nx-s: 1`
  t.notMatch((await config(quiet)).err, /WARNING|overlay/)
})

t.test('a later file replaces the value, and the output can be read again', async (t) => {
  for (const [value, printed] of [
    ['["node.labels.kind==$KIND"]', /each-node:\n +- node.labels.kind==van\n\w/],
    ['[]', /each-node: true/],
    ['false', /each-node: false/],
    ['!reset null', /^(?!.*each-node).*services/s],
  ] as const) {
    const others = {
      'compose.override.yaml': `x-skep-each-node: ${value}`,
      '/home/me/.env': 'KIND=van',
    }
    const { out } = await config(fleet(shops), others)
    t.match(out, printed)
    t.equal((await config(out)).out, out)
  }
})

t.test('an included file cannot decide where the project runs', async (t) => {
  const others = { '/home/me/part.yaml': fleet(shops) }
  const include = 'include: [/home/me/part.yaml]'
  t.match(await config(include, others), { exitCode: 1, err: /part.yaml:1: .*main file/ })
  t.match(await config(`${include}\nx-skep-each-node: true`, others), {
    exitCode: 0,
    out: /each-node: true/,
  })
})
