//! Checkpoints consist of slot images, which allow the log below them to be removed, and the manifest, which
//! says where the images are. The steps on disk always happen in this order: the images are synced, the log
//! becomes durable and committed as far as the images reach, the manifest becomes durable, and then the log
//! is removed.

/// FORMAT: slot images, for checkpoints, full copies, slot migration and backups.
pub mod image_format;
/// FORMAT: image files, which hold many images, one after the other.
pub mod image_files;
/// The manifest: which image of each slot is the newest, and where it is. It can be rebuilt from the image
/// files.
pub mod manifest;
/// Loads images into the slots, on several threads.
pub mod load;
/// Moves the images that are still needed out of mostly dead files.
pub(crate) mod rewrite;
/// Limits the processor time of a checkpoint, so that commands are not delayed.
pub(crate) mod pace;
/// The checkpoint pass: makes images of all dirty slots, and finds out how much of the log they cover.
pub mod pass;
/// Receives images from another node and stores them in this node's image files.
pub mod receive;
/// Images of slots: made while the slot serves commands, and loaded into slots.
pub(crate) mod slot_images;
