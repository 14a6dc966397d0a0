//! Generates the identity of a job or of a function with `once`, by which the runtime refuses a second
//! function with the same record.

use proc_macro2::TokenStream;
use quote::quote;

use super::{Expansion, spans::local};

impl Expansion<'_> {
    /// Adds the function's identity to `request`, if the function has a record.
    pub(super) fn identified(&self, request: TokenStream) -> TokenStream {
        let rt = &self.rt;
        if self.plan.job.is_some() {
            let instance = self.instance();
            return quote!(#rt::of_instance(#request, #instance));
        }
        self.claiming_name(request)
    }

    /// Makes `request` claim the name of `once`, if the function has one.
    pub(super) fn claiming_name(&self, request: TokenStream) -> TokenStream {
        let Self { plan, rt, .. } = self;
        let core = quote!(#rt::core);
        if plan.once_name().is_none() {
            return request;
        }

        let instance = self.instance();
        let once = local("once");
        let connection = plan.instance.connection_in_self.as_ref().map_or_else(
            || quote!(#core::option::Option::None),
            |place| quote!(#core::option::Option::Some(#core::any::type_name_of_val(&#place))),
        );
        quote!(#rt::claim_name(#request, &#once, #instance, #connection))
    }

    fn instance(&self) -> TokenStream {
        let rt = &self.rt;
        let core = quote!(#rt::core);
        let types = &self.plan.instance.types;
        quote! {
            const { &#rt::Instance {
                closure: || #core::any::type_name_of_val(&|| ()),
                types: &[#(#core::any::type_name::<#types>),*],
            } }
        }
    }
}
