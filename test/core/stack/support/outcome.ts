// Describes the history of the simulated stack in the words of `stack history`.

import { formatHistory, type HistoryJson } from '../../../../core/stack/history-json.ts'
import type { Entry, Services, Site } from './site.ts'

export function historyJson({ cluster, history }: Site): HistoryJson {
  return formatHistory(cluster.view, history, { shown: String, hasAuthors: true })
}

/** Returns a line such as "return to 1 finished: good, failed", which ends with the state of each revision. */
export function outcomeOf(site: Site): string {
  const { Current, Revisions, Rollout } = historyJson(site)
  const states = Revisions.map(({ State }) => State).join(', ')
  return `${Rollout.Kind} to ${Current} ${Rollout.State}: ${states}`
}

/** Returns enough services for two batches. They have no tasks, which keeps the tests fast. */
export function many(image: string): Services {
  const entry: Entry = { image, rest: { mode: { type: 'replicated', replicas: 0 } } }
  return Object.fromEntries(Array.from({ length: 110 }, (_, at) => [`s${at}`, entry]))
}

/** Counts the services whose spec has the image. */
export function count(site: Site, image: string): number {
  return site.cluster.view.all('service').filter(({ spec }) => spec.task.container.image === image)
    .length
}
