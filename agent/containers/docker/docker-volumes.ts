// Gives agent/containers/volume-keeper.ts access to Docker's named volumes.

import { dirname } from 'node:path'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { asId, type NodeId, type TaskId } from '../../../core/base/id.ts'
import { list as array, record, text, texts } from '../../../core/base/loose-json.ts'
import {
  boundDevice,
  isRemoteVolume,
  ownLabelOf,
  unnamedPattern,
} from '../../../core/object/volume/volume.ts'
import type { MountingContainer } from '../executor.ts'
import { parseJsonLines } from '../json-lines.ts'
import { nodeLabel, serviceNameLabel, taskLabel } from '../labels.ts'
import type { FoundVolume, VolumeSource } from '../volume-keeper.ts'
import type { DockerClient } from './docker-client.ts'

export function dockerVolumes(client: DockerClient): VolumeSource {
  return {
    list: async (signal) => {
      const answer = await client.call({ method: 'GET', path: '/volumes' }, signal)
      return array(record(answer)['Volumes']).flatMap(found)
    },
    changes: async function* (signal) {
      // An older engine sends no `destroy` for the volumes that it prunes.
      const filters = { type: ['volume'], event: ['create', 'destroy', 'prune'] }
      const request = { method: 'GET', path: '/events', query: { filters } } as const
      const { body } = await client.stream(request, signal)
      yield
      // Events of anonymous volumes are ignored. Such volumes are created and removed together with
      // their containers, and do not affect the list of named volumes.
      for await (const event of parseJsonLines(body)) {
        if (!unnamedPattern.test(text(record(event['Actor'])['ID']))) yield
      }
    },
    make: async ({ name, volume = {} }, signal) => {
      const { labels = {}, driver } = volume
      const body = {
        Name: name,
        Driver: 'local',
        Labels: labels,
        DriverOpts: driver?.options ?? {},
      }
      const answer = await client.call({ method: 'POST', path: '/volumes/create', body }, signal)
      const [made] = found(answer)
      if (made?.name === name) return made
      throw new CodedError(
        'engine',
        `Docker created a volume with a different name instead of ${name}`,
      )
    },
    remove: async (name, signal) => {
      try {
        await client.slowCall({ method: 'DELETE', path: `/volumes/${name}` }, signal)
      } catch (error) {
        if (!hasCode(error, 'not-found')) throw error
      }
    },
  }
}

/** Lists all containers with their mounts. */
export async function listMounting(
  client: DockerClient,
  nodeId: NodeId,
  signal: AbortSignal,
): Promise<readonly MountingContainer[]> {
  const request = { method: 'GET', path: '/containers/json', query: { all: true } } as const
  return array(await client.call(request, signal)).map((value) => {
    const { Id, Names, State, Labels, Mounts, Image, Command } = record(value)
    const labels = texts(Labels)
    return {
      id: text(Id),
      name: text(array(Names)[0]).slice(1),
      taskId: labels[nodeLabel] === nodeId ? asId<TaskId>(labels[taskLabel] ?? '') : undefined,
      serviceName: labels[serviceNameLabel] ?? '',
      image: text(Image),
      command: text(Command),
      isRunning: ['running', 'paused', 'restarting'].includes(text(State)),
      mounts: array(Mounts)
        .map(record)
        .map(({ Name, Source, Destination, RW }) => ({
          source: text(Name) || text(Source),
          target: text(Destination),
          isReadOnly: !RW,
        })),
    }
  })
}

function found(value: unknown): readonly FoundVolume[] {
  const volume = record(value)
  const [name, options] = [text(volume['Name']), texts(volume['Options'])]
  if (name === '' || unnamedPattern.test(name)) return []
  if (isRemoteVolume({ driver: text(volume['Driver']), options })) return [{ name, isRemote: true }]
  const directory = text(volume['Mountpoint'])
  // A volume with options mounts another file system. Its files are present only while a container
  // uses the volume.
  const isDirectory = Object.keys(options).length === 0
  return [
    {
      name,
      ...ownLabelOf(texts(volume['Labels'])),
      home: directory === '' ? '' : dirname(directory),
      ...(isDirectory ? { directory } : boundDevice(options)),
    },
  ]
}
