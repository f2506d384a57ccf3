// Checks the second writers in a node's description.

import {
  type SecondWriter,
  secondWritersMax,
  secondWriterTypes,
} from '../../core/object/volume/second-writer.ts'
import { storagePathCharactersMax } from '../../core/object/volume/task-storage.ts'
import { list, oneOf, optional, shown, struct } from './check.ts'

const name = shown(storagePathCharactersMax)

export const secondWriters = list(
  struct<SecondWriter>('secondWriter', {
    type: oneOf(...secondWriterTypes),
    name,
    service: name,
    data: optional(name),
  }),
  secondWritersMax,
)
