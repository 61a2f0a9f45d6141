//! Arrow: converts results to record batches directly from the messages, and tables to parameters.
//!
//! | module | holds |
//! |---|---|
//! | `column_builder` | the values of a column, and the array that they become |
//! | `column_type` | the Arrow type of a column |
//! | `batch_builder` | record batches of bounded size from the rows of a result |
//! | `table` | the Python classes: tables, schemas, streams |
//! | `import` | foreign streams |
//! | `column_reader` | values of Arrow columns as parameters |
//! | `bulk_load` | rows and tables as sets of parameters for inserts |

mod batch_builder;
mod bulk_load;
mod column_builder;
mod column_reader;
mod column_type;
mod import;
mod table;

pub(crate) use batch_builder::{ArrowOptions, BatchBuilder, RetainedFrames};
pub(crate) use bulk_load::Loader;
pub(crate) use table::{ArrowSchema, ArrowTable, arrow_stream};
