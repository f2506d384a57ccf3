// Starts the API with services whose names can collide. Its engine can inspect each task's container.

import { join } from 'node:path'
import type { Test } from 'tap'
import { present } from '../../../core/base/assert.ts'
import { containerNameLabel } from '../../../core/object/container-labels.ts'
import { namespaceLabel } from '../../../core/object/name-scope.ts'
import { type Task, taskName } from '../../../core/object/task.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { learnLevel, startCluster, type TestApi } from './api.ts'
import { startUpstream } from './upstream.ts'

export interface NamedCluster {
  readonly api: TestApi
  /** The names of the standalone containers. */
  readonly standalone: string[]
  /** Creates a service in the stack that precedes the first underscore. */
  readonly create: (name: string, containerName?: string, replicas?: number) => Promise<void>
  readonly taskOf: (service: string) => Task
}

export async function openNamedCluster(t: Test): Promise<NamedCluster> {
  const standalone: string[] = []
  const engineSocket = join(scratchDirectory(t), 'engine.sock')
  const tasks = (): readonly Task[] => api.backend.stale().view.all('task')
  const engine = await startUpstream(engineSocket, {
    answer: ({ url = '' }, response) => {
      const [, word = '?', verb] = /\/containers\/([^/?]+)\/?(\w*)/.exec(url) ?? []
      const all = [
        ...tasks().map(containerOf),
        ...standalone.map((name, at) => ({ Id: String(at).padEnd(64, 'f'), Name: `/${name}` })),
      ]
      const found =
        all.find(({ Name }) => Name === `/${word}`) ?? all.find(({ Id }) => Id.startsWith(word))
      if (found !== undefined && verb === 'json')
        return void response.end(JSON.stringify({ ...found, State: { Running: true } }))
      if (/\/networks(\?|$)/.test(url)) return void response.end('[]')
      response.writeHead(404).end('{"message":"not available"}')
    },
  })
  const api = await startCluster({ engineSocket })
  t.teardown(async () => {
    await api.close()
    await engine.close()
  })
  await learnLevel(api, 4)
  const create: NamedCluster['create'] = async (Name, containerName, Replicas = 1) => {
    const { status, body } = await api.ask('POST', '/services/create', {
      Name,
      Labels: { [namespaceLabel]: Name.split('_')[0] },
      TaskTemplate: {
        ContainerSpec: { Image: 'a', Labels: { [containerNameLabel]: containerName } },
      },
      Mode: { Replicated: { Replicas } },
    })
    if (status !== 201) throw new Error(body)
  }
  const taskOf = (name: string): Task =>
    present(
      tasks().find(({ serviceName }) => serviceName === name),
      name,
    )
  return { api, standalone, create, taskOf }
}

function containerOf(task: Task): { Id: string; Name: string; Config: object } {
  const Labels = {
    ...task.spec.container.labels,
    'com.docker.swarm.service.name': task.serviceName,
    'com.docker.swarm.task.id': task.id,
  }
  return { Id: task.status.container?.id ?? '', Name: `/${taskName(task)}`, Config: { Labels } }
}

/** Returns the IDs of a task, in full and as listings show them. */
export function idsOf(task: Task): readonly string[] {
  const ids = [task.id, task.status.container?.id ?? '']
  return [taskName(task), ...ids, ...ids.map((id) => id.slice(0, 12))]
}
