// Converts what happens in the runtime to Docker's events. These events are reported whether a client,
// a service or the container itself has caused them.

import type { Container } from '../../containers/runtime/containers.ts'
import { describeNetwork, networksOf } from './endpoint-json.ts'
import { eventsMax } from './event-history.ts'
import type { EngineParts } from './request-context.ts'

/** Starts reporting events. Returns a function that stops reporting. */
export function reportRuntimeEvents(parts: EngineParts): () => void {
  const { runtime, events } = parts
  restoreHistory(parts)
  const stops = [
    runtime.containers.listen(({ type, container }) => {
      const { config, state } = container
      if (type === 'created') events.addContainer('create', config)
      else if (type === 'removed') events.addContainer('destroy', config)
      else if (type === 'started') reportStart(parts, container)
      else if (type === 'ended' && state.startedAtMs !== undefined) reportExit(parts, container)
    }),
    runtime.containers.onAction((action, { config }) => {
      if (action.type === 'kill') {
        events.addContainer('kill', config, { signal: String(action.signal) })
      } else if (action.type === 'connect' || action.type === 'disconnect') {
        const network = describeNetwork(parts, action.networkId)
        events.addNetwork(action.type, network, { container: config.id })
      } else events.addContainer(action.type, config)
    }),
    runtime.onHealth(({ config }, health) =>
      events.addContainer(`health_status: ${health}`, config),
    ),
    runtime.volumes.listen((change, name) => {
      if (change !== 'changed') events.addVolume(change === 'created' ? 'create' : 'destroy', name)
    }),
  ]
  return () => {
    for (const stop of stops) stop()
  }
}

/**
 * Fills the history from the states of the containers. A client that reconnects after a restart of
 * the agent can then learn with `since` which containers have exited in the meantime.
 */
function restoreHistory({ runtime, events }: EngineParts): void {
  const past = runtime.containers.list().flatMap((container) => {
    const { createdAtMs } = container.config
    const { startedAtMs, endedAtMs } = container.state
    const times = { create: createdAtMs, start: startedAtMs, die: startedAtMs && endedAtMs }
    return Object.entries(times).flatMap(([action, atMs]) =>
      atMs ? { action, atMs, container } : [],
    )
  })
  for (const { action, atMs, container } of past
    .sort((a, b) => a.atMs - b.atMs)
    .slice(-eventsMax)) {
    events.addContainer(action, container.config, action === 'die' ? exitOf(container) : {}, atMs)
  }
}

function reportStart(parts: EngineParts, { config }: Container): void {
  const container = config.id
  for (const network of networksOf(parts, config)) {
    parts.events.addNetwork('connect', network, { container })
  }
  for (const mount of config.mounts.filter((each) => each.type === 'volume')) {
    parts.events.addVolume('mount', mount.name, {
      container,
      destination: mount.target,
      propagation: '',
      'read/write': String(!mount.isReadOnly),
    })
  }
  parts.events.addContainer('start', config)
}

function reportExit(parts: EngineParts, exited: Container): void {
  const { config, state } = exited
  const container = config.id
  if (state.isOomKilled) parts.events.addContainer('oom', config)
  for (const network of networksOf(parts, config)) {
    parts.events.addNetwork('disconnect', network, { container })
  }
  for (const mount of config.mounts.filter((each) => each.type === 'volume')) {
    parts.events.addVolume('unmount', mount.name, { container })
  }
  parts.events.addContainer('die', config, exitOf(exited))
}

function exitOf({ state }: Container): Readonly<Record<string, string>> {
  const { exitCode, startedAtMs = 0, endedAtMs = startedAtMs } = state
  const seconds = Math.max(0, Math.floor((endedAtMs - startedAtMs) / 1000))
  return { exitCode: String(exitCode), execDuration: String(seconds) }
}
