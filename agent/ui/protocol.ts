// What the page and `agent ui` say to each other. Both import this file: it names nothing of Node or of a browser.
//
//   GET  /  /page.css  /page.js    the page, to anybody; the script is a module (<script type="module">)
//   POST /key      KeyRequest      the secret behind the link's # buys a key, once
//   GET  /stream   StreamQuery     lines of JSON (StreamLine), for as long as a tab is visible
//   GET  /history  ?service=NAME or ?node=NAME: History; without either: ServiceTrends (core/usage/usage.ts)
//   GET  /ports    ?service=NAME: PortFigures
//   POST /run      RunRequest      lines of JSON (RunLine), until the command has ended
//
// The last four want the key in the header `keyHeader`. The page keeps it in localStorage, which belongs to one
// port, where a cookie would go to all of them. What is refused has a Refusal as its body:
//
//   400 the request is wrong       403 no actions here      421 another Host
//   401 no key or link that holds  404 no such thing        429 too many browsers, streams or commands
//   503 the agent does not answer

import type { OverviewChange } from '../../core/status/overview.ts'
import type { UsageSnapshot } from '../../core/usage/usage.ts'

export const paths = {
  page: '/',
  style: '/page.css',
  script: '/page.js',
  key: '/key',
  stream: '/stream',
  history: '/history',
  ports: '/ports',
  run: '/run',
} as const

export const keyHeader = 'skep-key'

/** What stands behind the # of a link: 96 bits. The page's own places begin with a slash. */
export const secretPattern = /^[\w-]{16}$/

/** A sentence for people. */
export interface Refusal {
  readonly message: string
}

export interface KeyRequest {
  readonly secret: string
}

/** The key holds until `agent ui` ends. */
export interface KeyAnswer {
  readonly key: string
}

/** To change it, the page ends its stream and opens another. */
export interface StreamQuery {
  /** The name of a service: its last `logLinesMax` lines, then those that come. */
  readonly logs?: string
  /** The name of a service: the figures have its `Tasks`. */
  readonly service?: string
}

export const logLinesMax = 400

/** A stream is never silent for longer: after twice this time the page may take it for broken. */
export const beatEveryMs = 20_000

/** What a stream is joined from. */
export type Source = 'overview' | 'usage' | 'events' | 'logs'

/**
 * `hello` is the first line. Each source then says `begun`, and its lines follow, from its start: the whole overview,
 * the events that are kept, the last lines of the log. So at `begun` the page forgets the events or the log that it
 * has. A source that breaks says `broken`, and is asked again until it has `begun` anew; the others go on.
 */
export type StreamLine =
  | Hello
  | { readonly type: 'begun'; readonly source: Source }
  | { readonly type: 'broken'; readonly source: Source; readonly message: string }
  /** A line of GET /skep/overview?follow=true. */
  | { readonly type: 'overview'; readonly value: OverviewChange }
  /** A line of GET /skep/figures?follow=true. */
  | { readonly type: 'usage'; readonly value: UsageSnapshot }
  /** A line of GET /events?tasks=true: of the cluster, not of one engine. */
  | { readonly type: 'event'; readonly value: EventJson }
  | { readonly type: 'log'; readonly lines: readonly LogLine[] }
  | { readonly type: 'beat' }
  /** The last line, where `agent ui` ends in good order: "agent ui has ended on edge-1: run it again there". */
  | { readonly type: 'end'; readonly message: string }

export interface Hello {
  readonly type: 'hello'
  /** The host name of the machine where `agent ui` runs. */
  readonly machine: string
  /** False with --listen-addr: the page shows command lines, and no Run. */
  readonly canRun: boolean
}

/** As `docker events` has them (agent/api/event-log.ts); those of tasks are described in core/status/task-event.ts. */
export interface EventJson {
  readonly Type: 'service' | 'node' | 'network' | 'secret' | 'config' | 'task'
  readonly Action: string
  /** `name`, and of an update pairs as `image.old` and `image.new`. */
  readonly Actor: { readonly ID: string; readonly Attributes: Readonly<Record<string, string>> }
  /** Seconds since 1970. */
  readonly time: number
  readonly timeNano: number
}

/** Those of several tasks come nearly in order of time: the page sorts them. */
export interface LogLine {
  readonly atMs: number
  /** "shop_web.3"; of a global service "base_dns". */
  readonly task: string
  /** Its host name. */
  readonly node: string
  /** As it was written, without its end of line: any characters. Cut, with "…", at `logLineCharactersMax`. */
  readonly text: string
  readonly isStderr?: true
}

export const logLineCharactersMax = 4096

/** What all nodes have counted since they started; a rate is the difference of two answers. */
export interface PortStats {
  /** Empty for a service without a port in the mesh. */
  readonly Ports: readonly (PortCounts & {
    readonly PublishedPort: number
    readonly TargetPort: number
    readonly Protocol: string
    /** By which node clients came in. */
    readonly Nodes: readonly (PortCounts & { readonly NodeID: string; readonly Hostname: string })[]
    /** Which task answered them. */
    readonly Tasks: readonly (PortCounts & {
      readonly ID: string
      readonly Slot: number
      readonly NodeID: string
    })[]
  })[]
  /** Nodes whose counts are not in the sums. */
  readonly Missed?: readonly { readonly Hostname: string; readonly Reason: string }[]
}

export interface PortCounts {
  readonly Connections: number
  readonly Open: number
  readonly BytesIn: number
  readonly BytesOut: number
  readonly Failures: number
}

/** All that a page can have done. */
export type Action =
  | { readonly type: 'scale'; readonly service: string; readonly replicas: number }
  | { readonly type: 'restart' | 'rollback'; readonly service: string }
  /** `node`: its host name, or its id where two have the same. */
  | { readonly type: 'drain' | 'activate'; readonly node: string }

/** The command of an action. The page shows `agent` and these words, and sends the same. */
export function wordsOf(action: Action): readonly string[] {
  switch (action.type) {
    case 'scale':
      return ['service', 'scale', `${action.service}=${action.replicas}`]
    case 'restart':
      return ['service', 'update', '--force', action.service]
    case 'rollback':
      return ['service', 'rollback', action.service]
    case 'drain':
      return ['node', 'update', '--availability', 'drain', action.node]
    case 'activate':
      return ['node', 'update', '--availability', 'active', action.node]
  }
}

/** Words that `wordsOf` makes of no action are refused. */
export interface RunRequest {
  readonly words: readonly string[]
}

/**
 * What the command writes, to either output and as to a file, then its exit code. Who hangs up before ends the
 * wait for the service, as Ctrl-C does, and not the change.
 */
export type RunLine =
  | { readonly type: 'output'; readonly text: string }
  | { readonly type: 'exit'; readonly code: number }
