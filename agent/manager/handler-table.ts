// The table of handlers for the messages, requests and streams that other nodes send to this node.
// Manager handlers are added and removed as the node's role changes.

import { assert } from '../../core/base/assert.ts'
import type { MessageHandler, RequestHandler, StreamHandler } from '../../net/cluster/connection.ts'

export interface HandlerTable {
  readonly messages: Record<string, MessageHandler>
  readonly requests: Record<string, RequestHandler>
  readonly streams: Record<string, StreamHandler>
}

/** The handlers of one component. */
export type Handlers = { readonly [Type in keyof HandlerTable]?: Readonly<HandlerTable[Type]> }

export function addHandlers(table: HandlerTable, parts: readonly Handlers[]): void {
  for (const part of parts) {
    const { messages, requests, streams, ...others } = part
    // A caller could pass a table of request handlers directly, and the type checker would accept
    // it as an empty `Handlers`. This assertion catches that mistake.
    assert(
      Object.keys(others).length === 0,
      `handlers must be grouped under messages, requests or streams: ${Object.keys(others)}`,
    )
    Object.assign(table.messages, messages)
    Object.assign(table.requests, requests)
    Object.assign(table.streams, streams)
  }
}

export function removeHandlers(table: HandlerTable, parts: readonly Handlers[]): void {
  for (const { messages = {}, requests = {}, streams = {} } of parts) {
    for (const kind of Object.keys(messages)) delete table.messages[kind]
    for (const kind of Object.keys(requests)) delete table.requests[kind]
    for (const kind of Object.keys(streams)) delete table.streams[kind]
  }
}
