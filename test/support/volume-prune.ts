// Checks which volumes a prune removes for each API version, which must be the same on every engine
// behind the agent. According to Docker's API specification, versions up to 1.41 remove all unused
// volumes. Versions from 1.42 on remove only anonymous volumes, unless the filter `all` is set.

import type { Test } from 'tap'
import { mustDocker } from './docker-cli.ts'
import { request } from './unix-http.ts'

export interface PruneStage {
  readonly socket: string
  /** An existing image that contains a shell. */
  readonly image: string
}

export async function checkVolumePrune(t: Test, { socket, image }: PruneStage): Promise<void> {
  const must = (...args: readonly string[]): Promise<string> =>
    mustDocker({ host: `unix://${socket}` }, ...args)
  const prune = async (version: string, filters: object = {}): Promise<unknown> => {
    const query = `filters=${encodeURIComponent(JSON.stringify(filters))}`
    const path = `${version}/volumes/prune?${query}`
    const { status, body } = await request({ socket, method: 'POST', path, timeoutMs: 60_000 })
    const { VolumesDeleted: deleted, message } = JSON.parse(body)
    return status === 200 ? [...(deleted ?? [])].sort() : `${status} ${message}`
  }
  const left = async (): Promise<readonly string[]> => {
    const names = (await must('volume', 'ls', '--quiet')).split('\n')
    return names.filter((name) => /^p-/.test(name)).sort()
  }
  const make = async (...names: readonly string[]): Promise<void> => {
    for (const name of names) await must('volume', 'create', '--label', `is=${name}`, name)
  }
  /** Creates an anonymous volume by removing a container without its volumes. */
  const leave = async (): Promise<string> => {
    const id = await must('create', '--volume', '/data', image, 'true')
    const format = '{{range .Mounts}}{{.Name}}{{end}}'
    const name = await must('inspect', '--format', format, id)
    await must('rm', id)
    return name
  }

  await make('p-db', 'p-spare')
  const used = await must('create', '--volume', '/data', image, 'true')
  const first = await leave()
  t.same(await prune('/v1.44'), [first], 'named volumes and volumes in use are kept')
  const second = await leave()
  t.same(await prune(''), [second], 'a request without a version behaves the same')
  const third = await leave()
  t.same(await prune('/v1.44', { 'label!': ['com.docker.volume.anonymous', 'x'] }), [third])
  t.same(
    await prune('/v1.44', { label: ['is=p-db'] }),
    [],
    'a label filter does not select named volumes',
  )
  t.same(await left(), ['p-db', 'p-spare'])

  const spared = { all: ['true'], 'label!': ['is=p-db'] }
  t.same(
    await prune('/v1.44', spared),
    ['p-spare'],
    'the filter all removes named volumes, unless a label excludes them',
  )
  await make('p-old')
  t.same(
    await prune('/v1.41', { 'label!': ['is=p-db'] }),
    ['p-old'],
    'API 1.41 removes named volumes by default',
  )
  t.match(await prune('/v1.44', { until: ['24h'] }), /^400 .*invalid filter/)
  t.match(await prune('/v1.44', { all: ['perhaps'] }), /^400 .*invalid filter/)
  t.same(await left(), ['p-db'])

  await must('rm', '--volumes', used)
  t.same(await prune('/v1.44'), [], 'rm --volumes has already removed the anonymous volume')
  await must('volume', 'rm', 'p-db')
}
