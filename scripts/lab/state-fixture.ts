// Records a manager's state directory as the released agent wrote it, together with that agent's
// API responses. test/e2e/cluster/mixed-versions.test.ts opens the directory with the current
// agent.
//
//   node scripts/lab/state-fixture.ts      ->  test/e2e/fixtures/state-521d9f5.tar.gz
//
// The script must run as root. It runs the sources of the released commit (git archive) on a lab
// host without Docker. The archive contains state/, answers.json and unlock-key. Two large items
// are omitted: the busybox in the image layers, which the test restores, and the reserve file of
// the image store.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { startAgent } from '../../test/support/agent.ts'
import { recordApi } from '../../test/support/api-record.ts'
import { mustDocker } from '../../test/support/docker-cli.ts'
import { importImage, shellImage, webImage } from '../../test/support/images/images.ts'
import { openLab } from '../../test/support/lab.ts'
import { releasedCommand, releasedCommit } from '../../test/support/released.ts'
import { waitFor } from '../../test/support/wait.ts'
import { run } from '../process.ts'

const directory = join(import.meta.dirname, '../../test/e2e/fixtures')
const target = join(directory, `state-${releasedCommit}.tar.gz`)
const shell = 'skep/shell:1'
const web = 'nigelpoulton/ddd-web:1.0'

interface Task {
  readonly Status: { readonly State: string }
}

const lab = await openLab({ hosts: 1 })
try {
  const host = lab.host(0)
  const command = await releasedCommand(join(lab.directory, 'released'))
  const agent = await startAgent(host, { command })
  const docker = (...words: readonly string[]): Promise<string> =>
    mustDocker({ host: agent.url }, ...words)
  const create = (name: string, ...words: readonly string[]): Promise<string> =>
    docker('service', 'create', '--detach', '--name', name, ...words)

  for (const plan of [shellImage(), webImage('1.0')]) await importImage(agent, plan)
  await docker('tag', shell, 'skep/second-name:7')

  await docker(
    'swarm',
    'init',
    '--autolock',
    '--task-history-limit',
    '3',
    '--snapshot-interval',
    '20',
  )
  await docker('node', 'update', '--label-add', 'site=north', 'n1')
  const file = join(host.directory, 'file')
  writeFileSync(file, 'honey\n')
  await docker('secret', 'create', '--label', 'of=bees', 'old-secret', file)
  await docker('config', 'create', '--template-driver', 'golang', 'old-config', file)
  const overlay = ['network', 'create', '--driver', 'overlay', '--attachable']
  await docker(...overlay, '--subnet', '10.55.0.0/24', '--label', 'of=bees', 'old-overlay')
  await create(
    ...(['old-web', '--replicas', '2', '--network', 'name=old-overlay,alias=door'] as const),
    ...['--publish', '8080:8080', '--config', 'old-config'],
    ...['--secret', 'source=old-secret,target=/run/honey,mode=0400'],
    ...['--env', 'WHERE={{.Node.Hostname}}', '--mount', 'type=volume,source=old-shared,target=/v'],
    ...['--update-order', 'start-first', '--update-parallelism', '1', '--rollback-delay', '3s'],
    ...['--reserve-memory', '8M', '--limit-cpu', '0.5', '--constraint', 'node.labels.site==north'],
    ...[
      '--label',
      'skep.rebalance=true',
      '--restart-delay',
      '1s',
      '--stop-grace-period',
      '2s',
      web,
    ],
  )
  const healthy = ['--health-cmd', 'true', '--health-interval', '500ms']
  const door = ['--publish', 'mode=host,published=9090,target=8080']
  await create('old-global', '--mode', 'global', ...healthy, ...door, shell)
  await create('old-nowhere', '--constraint', 'node.labels.site==south', shell)
  const job = ['--mode', 'replicated-job', '--replicas', '2', '--max-concurrent', '1']
  await create('old-job', ...job, shell, 'echo', 'done')
  await create('old-nightly', '--mode', 'global-job', '--label', 'skep.schedule=0 3 * * *', shell)

  await docker('volume', 'create', '--label', 'of=bees', 'old-volume')
  await docker('network', 'create', '--subnet', '10.66.0.0/24', '--label', 'of=bees', 'old-bridge')
  const own = ['--network', 'old-bridge', '--volume', 'old-volume:/data', '--env', 'A=b']
  const work = 'echo from the old agent | tee /data/file /made; rm /etc/group; sleep 1000000 & wait'
  await docker(
    'run',
    '--detach',
    '--name',
    'old-runs',
    '--restart',
    'always',
    ...own,
    shell,
    'sh',
    '-c',
    work,
  )
  await docker(
    'run',
    '--name',
    'old-ended',
    '--label',
    'of=bees',
    shell,
    'sh',
    '-c',
    'echo last words',
  )
  await docker('create', '--name', 'old-created', '--publish', '7070:8080', web)
  await docker('run', '--detach', '--name', 'old-attached', '--network', 'old-overlay', shell)

  // Wait until all tasks have run and the state is stable. Later agents must give the same
  // responses for this state.
  const tasksThat = async (isSo: (task: Task) => boolean): Promise<number> =>
    ((await agent.json({ path: '/tasks' })) as Task[]).filter(isSo).length
  const describe = (): Promise<string> => docker('node', 'ps', 'n1', '--no-trunc')
  const wait = { timeoutMs: 60_000, describe }
  await waitFor({ ...wait, what: 'services and jobs' }, async () => {
    const running = await tasksThat(({ Status }) => Status.State === 'running')
    return running === 3 && (await tasksThat(({ Status }) => Status.State === 'complete')) === 2
  })
  await docker('stop', '--time', '1', 'old-attached')
  await docker('node', 'update', '--availability', 'drain', 'n1')
  await waitFor({ ...wait, what: 'shutdown of the tasks' }, async () => {
    return (await docker('ps', '--format', '{{.Names}}')) === 'old-runs'
  })
  const parts = join(lab.directory, 'fixture')
  mkdirSync(parts)
  writeFileSync(join(parts, 'answers.json'), JSON.stringify(await recordApi(agent), null, 1))
  writeFileSync(join(parts, 'unlock-key'), await docker('swarm', 'unlock-key', '--quiet'))
  await agent.stop()

  mkdirSync(directory, { recursive: true })
  const packed = await run(
    'tar',
    [
      ...[
        '--create',
        '--file',
        target,
        '--use-compress-program',
        'gzip -9',
        '--xattrs',
        '--sparse',
      ],
      ...['--exclude', 'busybox', '--exclude', 'reserve', '--exclude', '*.sock'],
      ...[
        '--directory',
        parts,
        'answers.json',
        'unlock-key',
        '--directory',
        host.directory,
        'state',
      ],
    ],
    { timeoutMs: 60_000 },
  )
  if (packed.code !== 0) throw new Error(packed.stderr)
  console.log(target)
} finally {
  lab.close()
}
