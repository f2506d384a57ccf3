// Tests that the checks before a deployment take linear time. The test counts work instead of
// measuring time: the calls of each function, and the items that some built-in functions scan.

import { Session } from 'node:inspector/promises'
import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { largeStack } from '../support/large-stack.ts'
import { run } from '../support/memory-io.ts'
import { stackRoutes } from '../support/stack-server.ts'

/** The built-in functions that scan a whole array or object without calling back. */
const scanners = [
  ...['includes', 'indexOf'].map((name) => [Array.prototype, name] as const),
  ...['keys', 'values', 'entries'].map((name) => [Object, name] as const),
]

/** Runs `work`, and returns the amount of work that each function did. */
async function countWork(work: () => Promise<void>): Promise<ReadonlyMap<string, number>> {
  const counts = new Map<string, number>()
  const restorers = scanners.map(([owner, name]) => {
    const original = Reflect.get(owner, name)
    Reflect.set(owner, name, function (this: unknown, ...values: unknown[]) {
      const result = original.apply(this, values)
      const { length } = owner === Object ? result : this
      counts.set(name, (counts.get(name) ?? 0) + length)
      return result
    })
    return () => Reflect.set(owner, name, original)
  })
  const session = new Session()
  try {
    session.connect()
    await session.post('Profiler.enable')
    await session.post('Profiler.startPreciseCoverage', { callCount: true })
    await work()
    const { result } = await session.post('Profiler.takePreciseCoverage')
    for (const { url, functions } of result) {
      if (!url.endsWith('.ts') || url.includes('/test/')) continue
      for (const { functionName, ranges } of functions) {
        counts.set(`${url} ${functionName}@${ranges[0]?.startOffset}`, ranges[0]?.count ?? 0)
      }
    }
    await session.post('Profiler.stopPreciseCoverage')
  } finally {
    session.disconnect()
    for (const restore of restorers) restore()
  }
  return counts
}

for (const rules of ['compose', 'swarm']) {
  t.test(`no function does quadratic work with --rules ${rules}`, async (t) => {
    // The placement check is the last check, and its refusal ends the deployment.
    const Problems = [{ Index: 0, Unsupported: true, ComposeKey: 'image', Message: 'last check' }]
    const routes = { 'POST /skep/services/check': () => ({ body: { Problems } }), ...stackRoutes() }
    const server = await startApiServer(routes)
    t.teardown(server.close)
    const deploy = async (count: number): Promise<void> => {
      const words = ['stack', 'deploy', '--rules', rules, '-c', '/app/a.yml,/app/b.yml', 'shop']
      const { err } = await run(['-H', server.host, ...words], { files: largeStack(count) })
      t.match(err, /last check\n$/)
    }
    const small = await countWork(() => deploy(40))
    const large = await countWork(() => deploy(160))
    t.ok(large.size > 500, 'the functions were counted')
    // Four times the input causes 4 times the linear work, and 16 times the quadratic work.
    const quadratic = [...large].filter(
      ([name, count]) => count > 6 * (small.get(name) ?? 0) + 2000,
    )
    t.strictSame(quadratic, [])
  })
}

t.test("the placement check of a large stack stays below the API's size limit", async (t) => {
  const Problems = [{ Index: 1, Unsupported: true, ComposeKey: 'volumes', Message: 'no node' }]
  const routes = { 'POST /skep/services/check': () => ({ body: { Problems } }), ...stackRoutes() }
  const server = await startApiServer(routes)
  t.teardown(server.close)
  const services = ['a', 'b', 'c', 'd', 'e', 'f'].map((name) => `${name}: *large`)
  const command = Array.from({ length: 9 }, () => 'x'.repeat(100_000))
  const large = `{image: a, volumes: ["/srv:/srv"], command: [${command.join(', ')}]}`
  const files = { 'a.yml': `x-large: &large ${large}\nservices: {${services.join(', ')}}` }
  const { err } = await run(['-H', server.host, 'stack', 'deploy', '-c', 'a.yml', 'shop'], {
    files,
  })
  const checks = server.requests.filter(({ path }) => /^\/skep\/(services|paths)\//.test(path))
  t.ok(checks.every(({ body }) => JSON.stringify(body).length < 4 * 1024 * 1024))
  t.strictSame(err.match(/(?<=services\.)\w(?=\.volumes: no node)/g), ['b', 'd', 'f'])
})
