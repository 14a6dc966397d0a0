//! The code of the guide. Only the imports and the visibility differ.

pub(crate) mod advisory;
pub(crate) mod get_lock;
pub(crate) mod job_table;
pub(crate) mod key_table;
pub(crate) mod plain;
pub(crate) mod set_nx;

#[test]
fn the_guide_shows_the_tested_code() {
    let blocks: Vec<_> = include_str!("../../../docs/guides/moving.md").split("```rust").skip(1).collect();
    let recipes = [
        include_str!("advisory.rs"),
        include_str!("get_lock.rs"),
        include_str!("plain.rs"),
        include_str!("set_nx.rs"),
        include_str!("key_table.rs"),
        include_str!("job_table.rs"),
    ];

    assert_eq!(blocks.len(), recipes.len());
    for (block, recipe) in blocks.into_iter().zip(recipes) {
        let (_, code) = recipe.split_once("#[zk_lock").unwrap();
        assert!(block.contains(&code.replace("pub(crate) ", "")), "the guide lacks this code: {code}");
    }
}
