// Defines the identifier of the node-to-node stream that carries usage reports. The identifier is
// in a separate file, so that a node can register this kind of stream without loading the rest of
// this directory.

export const usageKind = 'figures'
